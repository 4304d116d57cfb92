//! Compiles the protobuf definitions without `protoc`.

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo:rerun-if-changed=api");
    let ours = ["agent", "control", "enrollment", "exec", "job", "peer", "raft", "status", "store"]
        .map(|name| format!("minijob/v1/{name}.proto"));
    let files = ours.into_iter().chain(["grpc/health/v1/health.proto".to_owned()]);
    let descriptors = protox::compile(files, ["api"])?;
    let grpc = std::env::var_os("CARGO_FEATURE_GRPC").is_some();
    let builder =
        tonic_prost_build::configure().bytes(".").btree_map(".").build_client(grpc).build_server(grpc);
    builder.compile_fds(descriptors)?;
    Ok(())
}
