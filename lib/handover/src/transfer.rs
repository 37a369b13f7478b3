//! Passes sockets over a Unix stream: one byte with one descriptor for each, until the stream ends.
//!
//! During an upgrade the two ends are different releases, so this format must not change.

use std::io::{self, IoSlice, IoSliceMut};
use std::os::fd::{AsRawFd as _, FromRawFd as _, OwnedFd, RawFd};
use std::os::unix::net::UnixStream;
use std::time::Duration;

use nix::errno::Errno;
use nix::sys::socket::{ControlMessage, ControlMessageOwned, MsgFlags, recvmsg, sendmsg};

/// How long either end waits for the other.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Sends copies of the sockets. The caller then closes the stream.
pub fn send(stream: &UnixStream, sockets: &[OwnedFd]) -> io::Result<()> {
    stream.set_write_timeout(Some(TIMEOUT))?;
    for socket in sockets {
        let descriptor = [socket.as_raw_fd()];
        let rights = [ControlMessage::ScmRights(&descriptor)];
        sendmsg::<()>(stream.as_raw_fd(), &[IoSlice::new(&[0])], &rights, MsgFlags::MSG_NOSIGNAL, None)?;
    }
    Ok(())
}

/// Receives sockets until the sender closes the stream.
pub fn receive(stream: &UnixStream) -> io::Result<Vec<OwnedFd>> {
    stream.set_read_timeout(Some(TIMEOUT))?;
    let mut sockets = Vec::new();
    loop {
        let (mut byte, mut space) = ([0], nix::cmsg_space!(RawFd));
        let mut data = [IoSliceMut::new(&mut byte)];
        let message = match recvmsg::<()>(stream.as_raw_fd(), &mut data, Some(&mut space), MsgFlags::MSG_CMSG_CLOEXEC) {
            Err(Errno::EINTR) => continue,
            result => result?,
        };
        let Some(ControlMessageOwned::ScmRights(descriptors)) = message.cmsgs()?.next() else { return Ok(sockets) };
        // SAFETY: the kernel has just opened these descriptors for this call, so nothing else owns them.
        sockets.extend(descriptors.into_iter().map(|descriptor| unsafe { OwnedFd::from_raw_fd(descriptor) }));
    }
}
