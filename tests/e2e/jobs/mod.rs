//! The life cycle of jobs: submitting, health checks, restarts, `exec` and stopping.

mod artifacts;
mod batch;
mod checks;
mod crash_loops;
mod depends_on;
mod exec;
mod exec_isolated;
mod exit_reasons;
mod failed_start;
mod hooks;
mod invalid_file;
mod one_off;
mod prune;
mod replicas;
mod restart_command;
mod restarts;
mod resubmit;
mod scale_and_revert;
mod service_exit;
mod stop;
mod thousand_tasks;
mod truncated_input;
