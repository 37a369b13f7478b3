//! Builds images from Dockerfiles on the built-in runtime, straight into the node's image store.
