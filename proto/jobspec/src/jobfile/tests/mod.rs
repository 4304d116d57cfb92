//! Tests of the whole parser: valid files produce the expected jobs, and no input causes a panic or excessive
//! resource use.

mod containers;
mod errors;
mod examples;
mod forms;
mod hints;
mod hostile;
mod ignored;
mod inputs;
mod networks;
mod permissions;
mod routes;
mod runs;
mod services;
mod update;
