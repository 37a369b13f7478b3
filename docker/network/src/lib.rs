//! Bridge networks for Docker containers and build steps: addresses, NAT, published ports and DNS by name.
