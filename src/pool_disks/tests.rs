//! Tests of the stored descriptions, and of the comparison of disks.
