//! What an App exchanges with GitHub, GitLab, Gitea and Forgejo: their webhooks, and the statuses of commits.

mod in_flight;
mod limit;
mod signature;
pub mod status;
pub mod webhook;
