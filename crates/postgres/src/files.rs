//! Where files and programs are, how much space is left, and how files survive a crash.

pub mod binaries;
pub mod disposable;
pub mod durable;
pub mod durable_file;
pub mod extension_images;
pub mod layout;
pub mod off_thread;
pub mod reserve;
pub mod tablespaces;
pub mod volume;
