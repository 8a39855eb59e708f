//! The virtual machine of `bench ingress`: one CPU and one NIC, whose tap is a port of the lab's
//! switch. Its root is an initramfs with this machine's tools.

use std::fs;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use shoal_datapath::abi::Mac;
use shoal_tests::lab::background::Background;
use shoal_tests::lab::roots::which;
use shoal_tests::lab::{CLIENT_ADDR, Lab, SWITCH, checked, wait_for};
use shoal_tests::machines::{self, control};
use shoal_tests::qemu::initramfs;
use shoal_tests::testbed::kernel;

use crate::redirect::mac_text;

pub const NAME: &str = "guest";
pub const ADDRESS: Ipv4Addr = Ipv4Addr::new(10, 88, 0, 50);
pub const MAC: Mac = [0x52, 0x54, 0, 0, 0, 0x50];
/// Its port at the switch.
pub const TAP: &str = "guest";

/// For a command. The emulated CPU verifies Shoal's programs for minutes.
pub const TIMEOUT: Duration = Duration::from_secs(480);
/// Busybox's `timeout` would start its own shell, which prefers its own `ip`.
const TOOLS: [&str; 7] = ["busybox", "dash", "timeout", "ip", "ethtool", "nft", "ipvsadm"];
/// Those that the kernel has built in are left out.
const MODULES: &str = "virtio_pci virtio_console virtio_net igb overlay veth vxlan sch_fq_codel \
    sch_ingress cls_bpf nft_chain_nat nft_nat nft_ct nft_flow_offload nf_flow_table_inet \
    ip_vs ip_vs_rr";

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Nic {
    /// Intel's 82576, with the kernel's own driver.
    Igb,
    /// virtio-net, with a host that does not coalesce.
    Virtio,
}

impl Nic {
    pub const fn name(self) -> &'static str {
        match self {
            Self::Igb => "igb",
            Self::Virtio => "virtio",
        }
    }
}

/// What a guest is made of.
pub struct Parts {
    /// See [`xtask::setup::for_ingress`].
    pub kernel: PathBuf,
    pub plugin: PathBuf,
}

/// A guest that runs, and ends with this value.
pub struct Guest {
    /// QEMU's working directory.
    pub dir: PathBuf,
    _qemu: Background,
}

impl Guest {
    /// Boots it, and connects it to the switch. Its default route leads to the lab's client.
    pub fn boot(lab: &Lab, parts: &Parts, nic: Nic) -> Result<Self> {
        let dir = lab.host_dir(NAME);
        let bin = write_initramfs(&dir, lab.binary(), &parts.kernel)?;
        let tap = format!("ip tuntap add {TAP} mode tap vnet_hdr; ip link set {TAP} master br0 up");
        lab.sh(SWITCH, &tap)?;
        let words = machines::qemu();
        let mut qemu = Command::new(&words[0]);
        qemu.args(&words[1..]).current_dir(&dir);
        // With ERMS or FSRM the kernel copies by `rep movsb`, which QEMU counts once for each byte.
        qemu.args(["-machine", "q35", "-accel", "tcg", "-cpu", "max,-erms,-fsrm,-la57"]);
        qemu.args(["-m", "3G", "-nodefaults", "-no-user-config", "-no-reboot", "-display", "none"]);
        qemu.args(["-serial", "file:console.log", "-plugin"]).arg(&parts.plugin);
        qemu.args(["-initrd", "initramfs", "-kernel"]).arg(parts.kernel.join("vmlinuz"));
        qemu.arg("-append").arg(format!(
            "console=ttyS0 quiet panic=-1 mitigations=off tsc=reliable no_timer_check nowatchdog \
             cryptomgr.notests BIN={}",
            bin.display()
        ));
        qemu.args(["-device", "virtio-serial-pci", "-device", "virtserialport,chardev=host"]);
        qemu.args(["-chardev", &format!("socket,id=host,path={NAME}.told,server=on,wait=off")]);
        qemu.args(["-netdev", &format!("tap,id=nic,ifname={TAP},script=no,downscript=no")]);
        let device = if nic == Nic::Igb { "igb" } else { "virtio-net-pci,rx_queue_size=1024" };
        qemu.args(["-device", &format!("{device},netdev=nic,mac={},romfile=", mac_text(MAC))]);
        let qemu = lab.background(SWITCH, &mut qemu)?;
        let has_console = || Ok(fs::metadata(dir.join("console.log"))?);
        wait_for("QEMU to start", Duration::from_secs(20), has_console)
            .with_context(|| qemu.line_with("").unwrap_or_default())?;
        let guest = Self { _qemu: qemu, dir };
        wait_for("the guest to boot", TIMEOUT, || guest.sh("true"))?;
        guest.configure(nic)?;
        Ok(guest)
    }

    fn configure(&self, nic: Nic) -> Result<()> {
        if nic == Nic::Igb {
            // QEMU's model cannot segment inside a tunnel.
            self.sh("ethtool -K eth0 tx-udp_tnl-segmentation off \
                 tx-udp_tnl-csum-segmentation off tx-gso-partial off")?;
        }
        // The emulated CPU is slow, and a poll must not end early for that.
        self.sh(&format!(
            "hostname {NAME}
             sysctl -qw net.core.netdev_budget_usecs=10000000 net.core.bpf_jit_kallsyms=1
             sysctl -qw net.core.default_qdisc=fq_codel
             sysctl -qw net.ipv4.conf.all.send_redirects=0 net.ipv4.conf.eth0.send_redirects=0
             ip link set lo up
             ip address add {ADDRESS}/24 dev eth0
             ip link set eth0 up
             ip route add default via {CLIENT_ADDR}"
        ))?;
        self.wait_for_link()
    }

    /// Waits until the gateway responds.
    pub fn wait_for_link(&self) -> Result<()> {
        let ping = format!("ping -c 1 -W 1 {CLIENT_ADDR}");
        wait_for("the guest's link", Duration::from_secs(60), || self.sh(&ping)).map(drop)
    }

    /// Runs a shell script up to its first failure, and gives its output.
    pub fn sh(&self, script: &str) -> Result<String> {
        let (status, output) =
            control::run(&self.dir, NAME, &format!("set -e\n{script}"), TIMEOUT)?;
        ensure!(status == 0, "`{script}` failed in the guest: {output}");
        Ok(output)
    }
}

/// Returns the directory of the programs, which is the same in the guest.
fn write_initramfs(dir: &Path, shoal: &Path, kernel: &Path) -> Result<PathBuf> {
    let (bin, modules) = (dir.join("bin"), dir.join("modules"));
    [&bin, &modules].into_iter().try_for_each(fs::create_dir_all)?;
    fs::copy(shoal, bin.join("shoal"))?;
    fs::copy("/proc/self/exe", bin.join("shoal-bench"))?;
    fs::write(bin.join("answer"), machines::ANSWER)?;
    fs::write(dir.join("init"), include_str!("init.sh"))?;
    let mut files = TOOLS.into_iter().map(which).collect::<Result<Vec<_>>>()?;
    files.extend(["shoal", "shoal-bench", "answer"].map(|name| bin.join(name)));
    files.push(kernel::object("bench"));
    let files: Vec<&Path> = files.iter().map(PathBuf::as_path).collect();
    let modules = unpack_modules(kernel, &modules)?;
    initramfs::write(&dir.join("initramfs"), &dir.join("init"), None, &files, &modules)?;
    Ok(bin)
}

/// Unpacks the modules and their dependencies, under names that sort in the order of loading.
fn unpack_modules(kernel: &Path, into: &Path) -> Result<Vec<PathBuf>> {
    let mut releases = fs::read_dir(kernel.join("lib/modules"))?;
    let release = releases.next().context("the kernel has no modules")??.file_name();
    let mut modprobe = Command::new("modprobe");
    modprobe.args(["--show-depends", "--all", "--dirname"]).arg(kernel);
    modprobe.arg("--set-version").arg(release).args(MODULES.split_whitespace());
    let listed = checked("modprobe", &modprobe.output()?)?;
    let (mut seen, mut unpacked) = (Vec::new(), Vec::new());
    for packed in listed.lines().filter_map(|it| it.strip_prefix("insmod ")?.split(' ').next()) {
        if !seen.contains(&packed) {
            let module = into.join(format!("{:03}.ko", seen.len()));
            let mut xz = Command::new("xz");
            xz.args(["--decompress", "--stdout", packed]).stdout(fs::File::create(&module)?);
            xtask::shell::run(&mut xz)?;
            seen.push(packed);
            unpacked.push(module);
        }
    }
    Ok(unpacked)
}
