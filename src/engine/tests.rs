//! End-to-end tests of whole resources on this machine, with files as disks, 127.0.0.0/8 as the network, and real NBD
//! clients.

mod checksum_disk;
mod client;
mod node;
mod parking;
mod single_node;
mod two_nodes;
