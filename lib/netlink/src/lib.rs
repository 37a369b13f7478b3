//! A netlink client that needs no async runtime: messages, attributes and a socket, for any netlink protocol.
//!
//! The requests of a protocol belong to the crate that makes them, such as `nft` for nf_tables. Async code uses
//! the `rtnetlink` crate, and lists with [`dump`].

mod dump;
mod message;
mod socket;

pub use dump::dump;
pub use message::{Attrs, Message, Nest, Writer, messages};
pub use nix::sys::socket::SockProtocol as Protocol;
pub use socket::{Refusal, Socket};
