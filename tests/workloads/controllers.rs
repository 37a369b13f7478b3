//! Choosing controllers with `--controllers`, their metrics, and the deletion of namespaces.
