//! QEMU, and commands typed into the guest.
//!
//! The guest's process 1 connects to this program and gives it shells; a command is sent as one line and ends with a mark
//! and its status. Always true: the machine ends with this value, however the test ends.

use std::io::{BufRead, BufReader, ErrorKind, Write};
use std::net::{TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use cluster::shell;

use crate::initrd;
use crate::network::Tap;

/// From the start of QEMU to the first shell.
const BOOT_TIMEOUT: Duration = Duration::from_secs(480);
/// Memory of the guest, MiB; its file system is in it too.
const MEMORY_MIB: u32 = 1024;

/// A kernel changes its own code, each time with a breakpoint in its place for a moment. Rarely QEMU lets the other processor run
/// that breakpoint after it is gone, and the kernel panics. Real processors never do.
#[derive(Debug)]
pub struct EmulationFault;

impl std::fmt::Display for EmulationFault {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("QEMU ran a breakpoint that the kernel had taken away")
    }
}

impl std::error::Error for EmulationFault {}

/// How often it is checked whether QEMU is still there: the connections of a dead guest say nothing.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// What a command came to.
#[derive(Clone, Debug)]
pub struct Done {
    /// Both outputs.
    pub text: String,
    /// Exit status.
    pub status: i32,
}

/// A running guest.
pub struct Machine {
    qemu: Child,
    listener: TcpListener,
    shell: Option<BufReader<TcpStream>>,
    console: PathBuf,
    marks: u64,
    tap: Option<Tap>,
}

/// QEMU's options for the processors. Emulation is the same wherever the test runs; ASHLAR_GUEST_ACCEL=kvm is for a hurry.
fn processors(counts_instructions: bool) -> String {
    // It has the instructions for checksums and AES. Newer ones are slow to emulate.
    const MODEL: &str = "-cpu Westmere,+rdrand";
    match std::env::var("ASHLAR_GUEST_ACCEL") {
        Ok(accelerator) => format!("-accel {accelerator} -cpu max -smp 2"),
        // The guest's clock counts its instructions, 2 ns each. So a busy machine causes no time-outs between its daemons.
        Err(_) if counts_instructions && !harness::checks_speed() => {
            format!("-accel tcg {MODEL} -smp 1 -icount shift=1")
        }
        Err(_) => format!("-accel tcg,thread=multi {MODEL} -smp 2"),
    }
}

impl Machine {
    /// Boots. A guest that has a disk has a network for its shells alone, `eth0`: its own may come and go.
    pub fn boot(kernel: &Path, initrd: &Path, folder: &Path, tap: Tap, disk: Option<&Path>) -> anyhow::Result<Self> {
        Self::boot_with(kernel, initrd, folder, tap, disk, &[])
    }

    /// The same with further options for QEMU. Such a guest has a real clock, as a data server of the system outside needs.
    pub fn boot_with(
        kernel: &Path,
        initrd: &Path,
        folder: &Path,
        tap: Tap,
        disk: Option<&Path>,
        options: &[String],
    ) -> anyhow::Result<Self> {
        // 10.0.2.2: this machine, as QEMU's user network has it.
        let (address, machine) = match disk {
            None => (tap.machine.as_str(), tap.machine.as_str()),
            Some(_) => ("127.0.0.1", "10.0.2.2"),
        };
        let listener = TcpListener::bind((address, 0)).with_context(|| format!("cannot listen on {address}"))?;
        listener.set_nonblocking(true)?;
        let port = listener.local_addr()?.port();
        let console = folder.join("console.log");
        // no_timer_check: on a busy machine the emulated timer comes too late for the kernel's own test of it.
        let line = format!(
            "console=ttyS0 quiet panic=-1 oops=panic mitigations=off no_timer_check tsc=reliable random.trust_cpu=on net.ifnames=0 \
             own={} shells={machine}:{port}",
            tap.own
        );
        let mut command = Command::new("qemu-system-x86_64");
        command
            .args(processors(disk.is_some() && options.is_empty()).split(' '))
            .args(options)
            .args(["-m", &MEMORY_MIB.to_string()]);
        command.args(["-nodefaults", "-no-user-config", "-display", "none", "-no-reboot"]);
        command.arg("-serial").arg(format!("file:{}", console.display()));
        command.arg("-kernel").arg(initrd::kernel_image(kernel)?).arg("-initrd").arg(initrd).arg("-append").arg(line);
        if let Some(disk) = disk {
            // What the guest has flushed must outlive the guest, not this machine.
            let drive = format!("file={},if=virtio,format=raw,cache=unsafe", disk.display());
            command.arg("-drive").arg(drive);
            command.args(["-netdev", "user,id=shells", "-device", "virtio-net-pci,netdev=shells,romfile="]);
        }
        command.arg("-netdev").arg(format!("tap,id=n0,ifname={},script=no,downscript=no", tap.name));
        command.arg("-device").arg(format!("virtio-net-pci,netdev=n0,romfile=,mac={}", tap.mac));
        let log = std::fs::File::create(folder.join("qemu.log")).context("cannot make a log")?;
        command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        let qemu = command.spawn().context("cannot run qemu-system-x86_64: see tests/guest/needs")?;
        let mut machine = Self { qemu, listener, shell: None, console, marks: 0, tap: Some(tap) };
        machine.accept(BOOT_TIMEOUT)?;
        Ok(machine)
    }

    /// Takes the next shell that the guest offers.
    fn accept(&mut self, timeout: Duration) -> anyhow::Result<()> {
        let deadline = Instant::now() + timeout;
        loop {
            match self.listener.accept() {
                Ok((stream, _)) => {
                    stream.set_nonblocking(false)?;
                    stream.set_nodelay(true)?;
                    self.shell = Some(BufReader::new(stream));
                    return Ok(());
                }
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                Err(error) => return Err(error).context("cannot accept a shell of the guest"),
            }
            self.check_alive()?;
            if Instant::now() > deadline {
                bail!("no shell after {} s; the guest's last words:\n{}", timeout.as_secs(), self.console());
            }
            std::thread::sleep(Duration::from_millis(20));
        }
    }

    /// An error if QEMU has ended.
    fn check_alive(&mut self) -> anyhow::Result<()> {
        let Some(status) = self.qemu.try_wait()? else { return Ok(()) };
        self.check_emulation()?;
        bail!("QEMU ended ({status}); the guest's last words:\n{}", self.console());
    }

    /// An error if the kernel has crashed through a fault of QEMU.
    fn check_emulation(&self) -> anyhow::Result<()> {
        if self.words().contains("Oops: int3") { Err(EmulationFault.into()) } else { Ok(()) }
    }

    /// Types a line that ends the machine, and waits until it has ended by itself. It is of no use afterwards.
    pub fn end(&mut self, line: &str, timeout: Duration) -> anyhow::Result<()> {
        let shell = self.shell.as_mut().context("a shell")?;
        writeln!(shell.get_mut(), "{line}").context("the guest's shell is gone")?;
        let waited = shell::wait_until("the guest has ended", timeout, || Ok(self.qemu.try_wait()?.is_some()));
        waited.with_context(|| format!("the guest's last words:\n{}", self.console()))?;
        // The next one takes its place.
        self.tap = None;
        Ok(())
    }

    /// What the kernel and process 1 wrote.
    fn words(&self) -> String {
        String::from_utf8_lossy(&std::fs::read(&self.console).unwrap_or_default()).into_owned()
    }

    /// The last of it.
    pub fn console(&self) -> String {
        let text = self.words();
        let lines: Vec<&str> = text.lines().collect();
        lines[lines.len().saturating_sub(40)..].join("\n")
    }

    /// Runs a line and gives what came of it. A line that takes longer than `timeout` loses its shell, not the machine.
    pub fn try_run(&mut self, line: &str, timeout: Duration) -> anyhow::Result<Done> {
        self.marks += 1;
        let mark = format!("guest-mark-{}-", self.marks);
        if self.shell.is_none() {
            self.accept(Duration::from_secs(10))?;
        }
        let shell = self.shell.as_mut().context("a shell")?;
        // In a shell of its own: what it changes, and how it ends, is its own affair.
        let quoted = line.replace('\'', r"'\''");
        let typed = format!("sh -c '{quoted}' </dev/null 2>&1; status=$?; echo; echo {mark}$status\n");
        shell.get_mut().write_all(typed.as_bytes()).context("the guest's shell is gone")?;
        let deadline = Instant::now() + timeout;
        let (mut text, mut line_start) = (String::new(), 0);
        loop {
            let left = deadline.saturating_duration_since(Instant::now());
            let shell = self.shell.as_mut().context("a shell")?;
            shell.get_mut().set_read_timeout(Some(left.clamp(Duration::from_millis(1), CHECK_INTERVAL)))?;
            match shell.read_line(&mut text) {
                Ok(0) => {
                    self.shell = None;
                    self.check_emulation()?;
                    bail!("the guest's shell ended in: {line}\n{text}");
                }
                Ok(_) => {
                    if let Some(status) = text[line_start..].strip_prefix(&mark) {
                        let status = status.trim().parse().context("no exit status")?;
                        text.truncate(line_start);
                        return Ok(Done { text: text.trim_end().to_owned(), status });
                    }
                    line_start = text.len();
                }
                Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => {
                    self.check_alive()?;
                    if left.is_zero() {
                        self.shell = None;
                        bail!("after {} s the guest has not finished: {line}\n{text}", timeout.as_secs());
                    }
                }
                Err(error) => return Err(error).context("the guest's shell is gone"),
            }
        }
    }

    /// Runs a line, demands success and gives what it printed.
    pub fn run(&mut self, line: &str, timeout: Duration) -> anyhow::Result<String> {
        let done = self.try_run(line, timeout)?;
        if done.status != 0 {
            bail!("in the guest, status {}: {line}\n{}", done.status, done.text);
        }
        Ok(done.text)
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        if let Err(error) = self.qemu.kill().and_then(|()| self.qemu.wait()) {
            eprintln!("guest: cannot end QEMU: {error}");
        }
    }
}
