//! The commands that change alerts and the health history.

mod delivery;
mod health;
mod standalone;
