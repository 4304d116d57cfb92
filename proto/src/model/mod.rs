//! The data model: plain data types, and the rules that involve only one type.

pub mod access;
pub mod after;
mod alert;
mod alert_subject;
mod alloc;
mod anonymous_volume;
mod artifact;
mod check_result;
mod container;
mod data;
pub mod dependency;
mod docker_access;
mod event;
mod files;
mod grant;
mod health;
mod image;
mod isolation;
mod job;
mod job_type;
mod monitored;
pub(crate) mod named;
mod network;
mod node;
mod oom;
mod origin;
mod placement;
pub mod policy;
mod port;
mod reason;
mod resources;
mod role;
pub mod route;
mod run;
mod schedule;
mod secret;
pub mod service;
pub mod service_overlay;
mod task;
mod template;
mod update;

pub use alloc::{
    AllocOrigin, AllocState, AllocStatus, Desired, ExitReason, StopReason, TaskExit, TaskPhase, TaskStatus,
};

pub use after::After;
pub use alert::{
    ALERT_TAIL_BYTES, ALERTS_PER_MESSAGE, Acknowledgment, Action, Alert, AlertCause, AlertKind, JobAlerts,
    Message, Mute,
};
pub use alert_subject::{AlertSubject, MemberName};
pub use anonymous_volume::{
    VOLUME_ALIAS_LABEL, anonymous_volume_name, clean_container_path, is_anonymous_volume_name,
};
pub use artifact::{Artifact, ArtifactFormat, ArtifactHeader};
pub use check_result::{CheckResult, CheckStatus};
pub use container::{
    Auth, Build, Container, DEFAULT_DOCKER_SOCKET, Healthcheck, LocalImage, Logging, Network, Pull,
};
pub use data::{DataContent, DataFault, DataFlag, DataId, DataIds, DataState, data_loss_condition};
pub use dependency::{Condition, Dependency};
pub use docker_access::cpu_shares;
pub use event::{Event, EventKind, Severity, Subject, SubjectJob};
pub use files::{DockerVolumeOptions, FileOwner, Mount, NodeEnvFile, TaskFile, Volume, VolumeSource};
pub use grant::{Grant, Namespaces, Permission};
pub use health::{Health, HealthInterval};
pub use image::{DEFAULT_REGISTRY, ImageName};
pub use isolation::{CAPABILITIES, Confinement, Isolate, JOB_UIDS, Limits, RLIMITS, Rlimit};
pub use job::{DEFAULT_NAMESPACE, DEFAULT_PRIORITY, Group, Job};
pub use job_type::JobType;
pub use monitored::{BlockedStarts, MonitoredKind, MonitoredResource, MonitoredState};
pub use network::{Endpoint, NamedNetwork, Subnet};
pub use node::{Eligibility, Liveness, NodeIdentity};
pub use oom::{Oom, OomKills};
pub use origin::{Claim, MountedFiles, Origin};
pub use placement::{Affinity, DEFAULT_WEIGHT, Placement, Spread};
pub use policy::{Backoff, Interval, Migrate, OnExhausted, OnLoss, Reschedule, Restart, RestartOn};
pub use port::{Access, DYNAMIC_PORTS, Port, Protocol};
pub use reason::Reason;
pub use resources::Resources;
pub use role::{ReplicationRole, RoleCheck, claimants};
pub use route::{ForwardAuth, RedirectRule, Route, RouteTls};
pub use run::{Run, RunStatus};
pub use schedule::{IfMissed, Overlap, Parameter, Schedule, Times};
pub use secret::{SecretRef, SecretValues};
pub use service::{Check, CheckRestart, HttpProbe, Initial, OnDown, Probe, Service};
pub use service_overlay::{ServiceOverlay, ServiceOverlays};
pub use task::{Lifecycle, LogPolicy, Program, Task};
pub use template::{OnChange, Template};
pub use update::{DeploymentStatus, OnCrash, Order, RolloutFailure, StopFirstReason, Update};
