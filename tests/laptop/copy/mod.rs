//! `cox lab up --from` and `cox backup verify --start`.

mod isolation;
mod verify;
mod world;
