//! What a copy takes from a backup, and what it changes. No IO.

pub mod nodes;
pub mod objects;
pub mod settings;
#[cfg(test)]
mod tests;
