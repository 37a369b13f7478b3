//! A package on this machine: its format, its architecture and its checksums.

use std::fs::File;
use std::io::{self, BufReader, Read};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use semver::Version;
use sha2::{Digest as _, Sha256};

/// The most bytes of a package, and of its unpacked content.
const MAX_BYTES: u64 = 4 << 30;
const MAX_LIST_BYTES: u64 = 1 << 20;
const XZ_MEMORY_KIB: u32 = 256 << 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    Deb,
    Tarball,
    Binary,
}

impl Format {
    /// The name that `host.sh` uses.
    pub fn name(self) -> &'static str {
        match self {
            Self::Deb => "deb",
            Self::Tarball => "tarball",
            Self::Binary => "binary",
        }
    }
}

/// SHA-256 checksums in hexadecimal.
#[derive(Debug)]
pub struct Checksums {
    pub file: String,
    /// Of the `cox` inside. It tells two builds of one version apart.
    pub binary: String,
}

#[derive(Debug)]
pub struct Package {
    pub path: PathBuf,
    pub format: Format,
    /// As `uname -m` prints it.
    pub architecture: &'static str,
    /// From the file's name, if that has one. What the binary prints on a host takes precedence.
    pub version: Option<Version>,
    checksums: OnceLock<Result<Checksums, String>>,
}

impl Package {
    /// Identifies a file by its content.
    pub fn open(path: &Path) -> Result<Self> {
        let identify = || {
            let metadata = path.metadata()?;
            ensure!(metadata.is_file() && metadata.len() <= MAX_BYTES, "it is not a regular file of at most 4 GiB");
            let mut magic = [0; 8];
            let length = File::open(path)?.read_at(&mut magic, 0)?;
            let format = match &magic[..length] {
                b"!<arch>\n" => Format::Deb,
                [0x1f, 0x8b, ..] => Format::Tarball,
                [0x7f, b'E', b'L', b'F', ..] => Format::Binary,
                _ => bail!("it is not a .deb, a .tar.gz or a Linux binary"),
            };
            let architecture = with_binary(path, format, architecture)?;
            let version = version_in_name(path);
            Ok(Self { path: path.to_owned(), format, architecture, version, checksums: OnceLock::new() })
        };
        identify().with_context(|| format!("cannot use the package {}", path.display()))
    }

    /// Reads the whole file on the first call. Fails if it contradicts a `SHA256SUMS` or `NAME.sha256` beside it.
    pub fn checksums(&self) -> Result<&Checksums> {
        let compute = || {
            let file = sha256(&mut File::open(&self.path)?)?;
            self.verify(&file)?;
            let binary = match self.format {
                Format::Binary => file.clone(),
                format => with_binary(&self.path, format, sha256)?,
            };
            anyhow::Ok(Checksums { file, binary })
        };
        let checksums = self.checksums.get_or_init(|| compute().map_err(|error| format!("{error:#}")));
        checksums.as_ref().map_err(|error| anyhow!("cannot use the package {}: {error}", self.path.display()))
    }

    fn verify(&self, actual: &str) -> Result<()> {
        let name = self.path.file_name().unwrap_or_default().to_string_lossy();
        for list in ["SHA256SUMS", &format!("{name}.sha256")].map(|list| self.path.with_file_name(list)) {
            if !util::fs::is_file(&list)? {
                continue;
            }
            let text = File::open(&list).and_then(|file| io::read_to_string(file.take(MAX_LIST_BYTES)));
            let text = text.with_context(|| format!("read {}", list.display()))?;
            let mut entries = text.lines().filter_map(|line| line.split_once(' '));
            match entries.find(|(_, listed)| listed.trim_start_matches([' ', '*']) == name) {
                Some((expected, _)) => ensure!(
                    expected.eq_ignore_ascii_case(actual),
                    "its checksum differs from the one in {}\nhint: download it again",
                    list.display()
                ),
                None => ensure!(
                    version_in_name(&self.path).is_none(),
                    "{} does not list it\nhint: put the files of each release in a directory of their own",
                    list.display()
                ),
            }
        }
        Ok(())
    }
}

/// The version in the name of a release's .deb or tarball. `None` for any other file.
pub fn version_in_name(path: &Path) -> Option<Version> {
    let name = path.file_name()?.to_str()?;
    let deb = || name.strip_prefix("coxswain_")?.strip_suffix(".deb")?.rsplit_once('_');
    let tarball = || name.strip_prefix("coxswain-")?.strip_suffix(".tar.gz")?.rsplit_once("-linux-");
    deb().or_else(tarball)?.0.parse().ok()
}

fn architecture(binary: &mut dyn Read) -> Result<&'static str> {
    let mut header = [0; 20];
    binary.read_exact(&mut header).context("read its binary")?;
    match header {
        [0x7f, b'E', b'L', b'F', .., 62, 0] => Ok("x86_64"),
        [0x7f, b'E', b'L', b'F', .., 183, 0] => Ok("aarch64"),
        _ => bail!("its binary is neither for x86_64 nor for aarch64"),
    }
}

fn sha256(reader: &mut dyn Read) -> Result<String> {
    let mut hasher = digest_io::IoWrapper(Sha256::new());
    io::copy(&mut BufReader::with_capacity(1 << 20, reader), &mut hasher)?;
    Ok(hex::encode(hasher.0.finalize()))
}

/// Calls `read` with the content of the package's `cox`.
fn with_binary<T>(path: &Path, format: Format, read: fn(&mut dyn Read) -> Result<T>) -> Result<T> {
    let mut file = BufReader::new(File::open(path)?);
    let archive: Box<dyn Read> = match format {
        Format::Binary => return read(&mut file),
        Format::Tarball => Box::new(flate2::read::GzDecoder::new(file)),
        Format::Deb => deb_data(file).context("read the .deb")?,
    };
    let mut archive = tar_stream::Reader::new(archive.take(MAX_BYTES));
    while let Some(entry) = archive.next_entry()? {
        if Path::new(&*String::from_utf8_lossy(&entry.path)).ends_with("bin/cox") {
            return read(&mut archive.file(&entry));
        }
    }
    bail!("it contains no bin/cox")
}

/// The tar stream of a .deb's files. A .deb is an ar archive, whose members have headers of 60 bytes.
fn deb_data(mut file: BufReader<File>) -> Result<Box<dyn Read>> {
    file.seek_relative(8)?;
    loop {
        let mut header = [0; 60];
        file.read_exact(&mut header)?;
        let size: u32 = String::from_utf8_lossy(&header[48..58]).trim().parse()?;
        let name = String::from_utf8_lossy(&header[..16]);
        let Some(compression) = name.trim_end_matches([' ', '/']).strip_prefix("data.tar") else {
            file.seek_relative(i64::from(size) + i64::from(size % 2))?;
            continue;
        };
        let data = file.take(size.into());
        return Ok(match compression {
            "" => Box::new(data),
            ".gz" => Box::new(flate2::read::GzDecoder::new(data)),
            ".xz" => Box::new(lzma_rust2::XzReader::new_mem_limit(data, true, XZ_MEMORY_KIB)),
            ".zst" => Box::new(zstd::Decoder::new(data)?),
            _ => bail!("its compression is not supported"),
        });
    }
}
