//! Reads and sets extended attributes, which include ACLs and capabilities. No call follows a final symbolic link.

use std::ffi::{CStr, CString};
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use nix::errno::Errno;
use nix::libc;

use super::{ExtendedAttribute, MAX_XATTR_BYTES};

/// The kernel's limit for a value, and for the list of names.
const KERNEL_LIMIT: usize = 64 << 10;
/// The label belongs to the node's policy, not to the data.
const SELINUX: &[u8] = b"security.selinux";

/// A file's attributes, and how many more it has that exceed the limit or cannot be read.
pub fn list(path: &Path, buffer: &mut Vec<u8>) -> io::Result<(Vec<ExtendedAttribute>, usize)> {
    let path = CString::new(path.as_os_str().as_bytes())?;
    buffer.resize(KERNEL_LIMIT, 0);
    // SAFETY: `path` ends with a NUL, and the kernel writes at most `buffer.len()` bytes.
    let length = unsafe { libc::llistxattr(path.as_ptr(), buffer.as_mut_ptr().cast(), buffer.len()) };
    let names = match Errno::result(length) {
        Ok(length) => buffer[..length.unsigned_abs()].to_vec(),
        Err(Errno::EOPNOTSUPP | Errno::ENOENT) => Vec::new(),
        Err(Errno::E2BIG) => return Ok((Vec::new(), 1)),
        Err(errno) => return Err(errno.into()),
    };
    let (mut found, mut left_out, mut room) = (Vec::new(), 0, MAX_XATTR_BYTES);
    let names = names.split_inclusive(|byte| *byte == 0).filter_map(|name| CStr::from_bytes_with_nul(name).ok());
    for name in names.filter(|name| name.to_bytes() != SELINUX) {
        // SAFETY: as above, and `name` ends with a NUL.
        let length = unsafe { libc::lgetxattr(path.as_ptr(), name.as_ptr(), buffer.as_mut_ptr().cast(), buffer.len()) };
        match Errno::result(length).map(isize::unsigned_abs) {
            Ok(length) if name.count_bytes() + length <= room => {
                room -= name.count_bytes() + length;
                found.push(ExtendedAttribute { name: name.to_bytes().to_vec(), value: buffer[..length].to_vec() });
            }
            Err(Errno::ENODATA | Errno::ENOENT) => {}
            Err(errno @ (Errno::EIO | Errno::ENOMEM)) => return Err(errno.into()),
            _ => left_out += 1,
        }
    }
    Ok((found, left_out))
}

/// Returns false if the file system does not take the attribute.
pub fn set(path: &Path, attribute: &ExtendedAttribute) -> io::Result<bool> {
    let (path, name) = (CString::new(path.as_os_str().as_bytes())?, CString::new(&*attribute.name)?);
    let value = &attribute.value;
    // SAFETY: both strings end with a NUL, and the kernel reads `value.len()` bytes.
    let result = unsafe { libc::lsetxattr(path.as_ptr(), name.as_ptr(), value.as_ptr().cast(), value.len(), 0) };
    match Errno::result(result) {
        Ok(_) => Ok(true),
        // ext4 reports ENOSPC for attributes that do not fit in one block.
        Err(Errno::EOPNOTSUPP | Errno::EPERM | Errno::E2BIG | Errno::ERANGE | Errno::ENOSPC) => Ok(false),
        Err(errno) => Err(errno.into()),
    }
}
