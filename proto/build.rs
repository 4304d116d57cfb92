//! Compiles the protobuf definitions without `protoc`.

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo:rerun-if-changed=api");
    let ours = std::fs::read_dir("api/minijob/v1")?.map(|entry| Ok(entry?.path()));
    let mut files = ours.collect::<std::io::Result<Vec<_>>>()?;
    files.sort();
    files.push("api/grpc/health/v1/health.proto".into());
    let descriptors = protox::compile(files, ["api"])?;
    let grpc = std::env::var_os("CARGO_FEATURE_GRPC").is_some();
    let builder =
        tonic_prost_build::configure().bytes(".").btree_map(".").build_client(grpc).build_server(grpc);
    builder.compile_fds(descriptors)?;
    Ok(())
}
