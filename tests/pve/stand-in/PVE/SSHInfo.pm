package PVE::SSHInfo;

# Stands in for the cluster's SSH. Tests without an sshd have their own /usr/bin/ssh.

use 5.036;

use PVE::Cluster;

sub get_ssh_info ($node) { return { name => $node, ip => PVE::Cluster::get_members()->{$node}{ip} } }

sub ssh_info_to_command ($info) {
    my @options = ('BatchMode=yes', "HostKeyAlias=$info->{name}", "UserKnownHostsFile=/etc/pve/nodes/$info->{name}/ssh_known_hosts");
    return ['/usr/bin/ssh', (map { "-o$_" } @options), "root\@$info->{ip}"];
}

1;
