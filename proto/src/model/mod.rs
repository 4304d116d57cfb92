//! The nouns: plain data, and the rules that belong to one noun alone.

pub mod addition;
pub mod after;
mod alert;
mod alloc;
mod checked;
mod confine;
mod container;
pub mod dependency;
mod encoding;
mod event;
mod files;
mod health;
mod image;
mod job;
mod job_type;
mod neighbour;
mod node;
mod placement;
pub mod policy;
mod port;
mod resources;
pub mod service;
mod task;
mod template;

pub use alloc::{AllocState, AllocStatus, Desired, EndReason, StopReason, TaskEnd, TaskPhase, TaskStatus};

pub use addition::{Addition, Additions};
pub use after::After;
pub use alert::{
    ALERT_TAIL_BYTES, ALERTS_PER_MESSAGE, Acknowledged, Action, Alert, AlertKind, JobAlerts, Message, Mute,
};
pub use checked::{Checked, Verdict};
pub use confine::{CAPABILITIES, Confinement, Isolate, Limits, RLIMITS, Rlimit};
pub use container::{Auth, Container, Healthcheck, Logging, Network, Pull};
pub use dependency::{Condition, Dependency};
pub use event::{Event, EventKind, Severity, Subject, SubjectJob};
pub use files::{Mount, NodeEnvFile, TaskFile, Volume, VolumeSource};
pub use health::{Health, HealthInterval};
pub use image::{DEFAULT_REGISTRY, ImageName};
pub use job::{DEFAULT_NAMESPACE, DEFAULT_PRIORITY, Group, Job};
pub use job_type::JobType;
pub use neighbour::{Neighbour, NeighbourKind, NeighbourState};
pub use node::{Eligibility, Liveness, NodeIdentity};
pub use placement::{Affinity, DEFAULT_WEIGHT, Placement, Spread};
pub use policy::{Backoff, Interval, Migrate, OnExhausted, Reschedule, Restart, RestartOn};
pub use port::{Port, Protocol};
pub use resources::Resources;
pub use service::{Check, CheckRestart, HttpProbe, Initial, OnDown, Probe, Service};
pub use task::{Lifecycle, LogPolicy, Program, Task};
pub use template::{OnChange, Template};
