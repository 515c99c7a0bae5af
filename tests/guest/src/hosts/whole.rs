//! A host that is a whole system by itself: manager, data servers and data client end when it ends, and have one memory.

use super::Host;

/// A full queue must be written within the kernel's time-out (docs/reference/block-devices.md). An emulated system does that only on an idle machine.
fn shorten_queue(host: &mut Host<'_>) -> anyhow::Result<()> {
    if !harness::checks_speed() {
        host.run("echo 16 >/sys/block/$(basename $(realpath /dev/ashlar/own))/queue/nr_requests")?;
    }
    Ok(())
}

/// It leaves the system outside and makes its own, with a volume that is mounted at boot. What is written there and still in
/// memory when the host is turned off is there afterwards.
pub fn power_off(host: &mut Host<'_>) -> anyhow::Result<String> {
    host.run("umount /srv/data")?;
    host.system.scli(&["volume", "unmap", "data"])?;
    host.run(
        "set -e
        export HOME=/run
        while [ -e /dev/ashlar/data ]; do sleep 0.3; done
        systemctl stop ashlar-volumes ashlar-sdc
        rm -r /etc/ashlar/* /var/lib/ashlar/*
        sed -i \"/ashlar/d\" /etc/fstab
        sed -i \"s/^iface eth1/auto eth1\\n&/\" /etc/network/interfaces
        own=$(sed -n \"s/.*own=\\([^ ]*\\).*/\\1/p\" /proc/cmdline)
        cat >/etc/ashlar/mdm.toml <<END
name = \"mdm1\"
data_directory = \"/var/lib/ashlar/mdm\"
listen = \"$own:6611\"
peer_listen = \"$own:9011\"
END
        echo a-long-password >/run/password
        mdm create-system --config /etc/ashlar/mdm.toml --name own --admin-password-file /run/password
        systemctl enable --now ashlar-mdm
        until scli login --mdm $own:6611 --ca /var/lib/ashlar/mdm/authority.pem --password-file /run/password; do sleep 1; done
        scli protection-domain add --name domain1
        scli storage-pool add --name pool1 --protection-domain domain1 --placement-groups 8
        scli sds add --name sds1 --protection-domain domain1 --address $own:7072
        scli sds add --name sds2 --protection-domain domain1 --address $own:7073
        scli system join-token >/run/token
        unit=/etc/systemd/system/ashlar-sds2.service
        sed \"s/sds.toml/sds2.toml/; s/^After=.*/&\\nBefore=ashlar-sdc.service/\" /lib/systemd/system/ashlar-sds.service >$unit
        for server in 1 2; do
            config=/etc/ashlar/sds${server#1}.toml
            cat >$config <<END
name = \"sds$server\"
data_directory = \"/var/lib/ashlar/sds$server\"
listen = \"$own:$((7071 + server))\"
END
            sds join --config $config --token-file /run/token
            systemctl enable --now ashlar-sds${server#1}
            truncate -s 1G /var/lib/ashlar/device$server
            scli device add --name disk$server --sds sds$server --storage-pool pool1 --path /var/lib/ashlar/device$server
        done
        printf \"name = \\\"own\\\"\\ndata_directory = \\\"/var/lib/ashlar/sdc\\\"\\n\" >/etc/ashlar/sdc.toml
        sdc join --token-file /run/token
        systemctl enable --now ashlar-sdc
        scli volume add --name own --size 640MiB
        scli volume map own --sdc own
        until [ -b /dev/ashlar/own ]; do sleep 1; done
        mke2fs -q -t ext4 -b 4096 -N 8192 /dev/ashlar/own
        echo \"/dev/ashlar/own /srv/data ext4 _netdev,dioread_lock,nofail,x-systemd.device-timeout=infinity 0 2\" >>/etc/fstab
        systemctl daemon-reload
        mount /srv/data
        sync",
    )?;
    shorten_queue(host)?;
    let unwritten = host.keep()?;
    let took = host.again("poweroff")?;
    host.run("until mountpoint -q /srv/data; do sleep 1; done")?;
    host.heard_nothing_of("ext4-fs.*(recovery|error)")?;
    host.compare_kept()?;
    Ok(format!("{unwritten} MiB were unwritten, {took}"))
}

/// What is written to a volume needs memory of the client and of the server to leave memory.
pub fn short_of_memory(host: &mut Host<'_>) -> anyhow::Result<String> {
    shorten_queue(host)?;
    let text = host.run(
        "set -e
        rm -r /srv/data/kept
        available() { awk \"/^MemAvailable/ { print int(\\$2 / 1024) }\" /proc/meminfo; }
        mount -t tmpfs -o size=100% taken /mnt
        head -c $(($(available) - 60))M /dev/zero >/mnt/taken
        echo $(available) MiB left
        began=$(date +%s)
        cp -a /usr/lib/x86_64-linux-gnu /srv/data/kept
        sync
        echo $(du -sm /srv/data | cut -f 1) MiB written in $(($(date +%s) - began)) s
        umount /mnt
        echo 3 >/proc/sys/vm/drop_caches
        diff -r --no-dereference /usr/lib/x86_64-linux-gnu /srv/data/kept",
    )?;
    host.heard_nothing_of("out of memory|oom|i/o error|blocked for more")?;
    Ok(text.replace('\n', ", "))
}
