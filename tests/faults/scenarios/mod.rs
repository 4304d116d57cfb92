//! Host failure scenarios, one per module.

mod agent_cut_off;
mod bootstrap;
mod clock_jumps;
mod closed_port;
mod digests;
mod disks;
mod doctor;
mod frozen;
mod guide;
mod hangup;
mod late_network;
mod leader_dies;
mod lost_disk;
mod mass_loss;
mod minority;
mod new_servers;
mod old_copy;
mod random_faults;
mod reboot;
mod rolling_restart;
mod server_memory;
mod servers_leave;
mod slow_network;
mod systemd;
