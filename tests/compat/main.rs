//! Guards for release 614d7bd: its Rust API keeps working.

#[rustfmt::skip]
mod api;
