//! The architectures that are packaged, and how cargo builds static programs for each.

use std::fs::File;
use std::io::Read as _;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, bail, ensure};

use crate::command::output;

const CROSS_SETUP: &str = "see \"Packages\" in docs/CONTRIBUTING.md";
/// Not position-independent, for the reason given in build.rs. Only functions that a panic can pass through get unwind
/// tables, which makes the binary smaller.
const RUSTFLAGS: &str = "-C target-feature=+crt-static -C relocation-model=static -C force-unwind-tables=no";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Arch {
    Amd64,
    Arm64,
}

impl Arch {
    pub const HOST: Self = if cfg!(target_arch = "aarch64") { Self::Arm64 } else { Self::Amd64 };

    /// Accepts Debian's names and those of `uname -m`.
    pub fn parse(name: &str) -> Result<Self> {
        match name {
            "amd64" | "x86_64" => Ok(Self::Amd64),
            "arm64" | "aarch64" => Ok(Self::Arm64),
            _ => bail!("unknown architecture {name:?}: use amd64 or arm64"),
        }
    }

    /// Reads a program's architecture from its ELF header.
    pub fn of_binary(path: &Path) -> Result<Self> {
        let mut header = Vec::new();
        let read = File::open(path).and_then(|file| file.take(20).read_to_end(&mut header));
        read.with_context(|| format!("read {}", path.display()))?;
        match header.get(18..).filter(|_| header.starts_with(b"\x7fELF")) {
            Some([62, 0]) => Ok(Self::Amd64),
            Some([183, 0]) => Ok(Self::Arm64),
            _ => bail!("{} is not a Linux program for amd64 or arm64", path.display()),
        }
    }

    pub fn debian(self) -> &'static str {
        match self {
            Self::Amd64 => "amd64",
            Self::Arm64 => "arm64",
        }
    }

    /// As `uname -m` prints it.
    pub fn machine(self) -> &'static str {
        match self {
            Self::Amd64 => "x86_64",
            Self::Arm64 => "aarch64",
        }
    }

    pub fn target(self) -> String {
        format!("{}-unknown-linux-gnu", self.machine())
    }

    /// A command that runs a static program of this architecture, under QEMU if it is not the host's.
    pub fn run(self, program: &Path) -> Command {
        if self == Self::HOST {
            return Command::new(program);
        }
        let mut qemu = Command::new(self.emulator());
        qemu.arg(program);
        qemu
    }

    fn emulator(self) -> String {
        format!("qemu-{}", self.machine())
    }

    /// `cargo VERB` for this architecture, with glibc and libseccomp linked in. Fails if a tool is missing.
    pub fn cargo(self, root: &Path, verb: &str) -> Result<Command> {
        self.cargo_in(root, &root.join("target"), verb)
    }

    /// The same, with another target directory.
    pub fn cargo_in(self, root: &Path, directory: &Path, verb: &str) -> Result<Command> {
        let (target, libraries) = (self.target(), format!("/usr/lib/{}-linux-gnu", self.machine()));
        let mut cargo = crate::command::cargo();
        if self != Self::HOST {
            let gcc = format!("{}-linux-gnu-gcc", self.machine());
            self.check_cross_tools(&gcc)?;
            cargo.env(format!("CARGO_TARGET_{}_LINKER", target.to_uppercase().replace('-', "_")), gcc);
        }
        // Without this libc.a, a cross compiler would take its own, which gets no security updates.
        for (library, package) in [("libc.a", "libc6-dev"), ("libseccomp.a", "libseccomp-dev")] {
            ensure!(
                Path::new(&libraries).join(library).exists(),
                "{libraries}/{library} is missing\nhint: apt-get install {package}:{}",
                self.debian()
            );
        }
        // With --target, RUSTFLAGS does not apply to build scripts and procedural macros, which cannot be static.
        cargo.args([verb, "--locked", "--target", &target]);
        cargo.arg("--target-dir").arg(directory).current_dir(root);
        cargo.env("RUSTFLAGS", RUSTFLAGS);
        cargo.env_remove("CARGO_ENCODED_RUSTFLAGS");
        cargo.env("LIBSECCOMP_LINK_TYPE", "static").env("LIBSECCOMP_LIB_PATH", &libraries);
        Ok(cargo)
    }

    fn check_cross_tools(self, gcc: &str) -> Result<()> {
        for program in [gcc, &self.emulator()] {
            let runs = output(Command::new(program).arg("--version")).is_ok();
            ensure!(runs, "{program} is missing\nhint: {CROSS_SETUP}");
        }
        let target = self.target();
        let mut rustc = Command::new(std::env::var_os("RUSTC").unwrap_or_else(|| "rustc".into()));
        let directory = output(rustc.args(["--print", "target-libdir", "--target", &target]))?;
        ensure!(
            Path::new(directory.trim()).exists(),
            "rustc has no standard library for {target}\nhint: {CROSS_SETUP}"
        );
        Ok(())
    }
}
