//! Parses Dockerfiles and `.dockerignore` files, and expands their variables. No IO.
