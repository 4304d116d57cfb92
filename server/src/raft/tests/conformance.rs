//! openraft's conformance suite for log stores and state machines.

use std::sync::Arc;

use openraft::StorageError;
use openraft::testing::log::{StoreBuilder, Suite};

use crate::raft::fsm::applier::Applier;
use crate::raft::snapshot::Snapshots;
use crate::raft::storage;
use crate::raft::storage::log::Log;
use crate::raft::storage::writer::Writer;
use crate::raft::testing::Adder;
use crate::raft::types::TypeConfig;

struct Builder;

impl StoreBuilder<TypeConfig<Adder>, Log<Adder>, Applier<Adder>, tempfile::TempDir> for Builder {
    async fn build(
        &self,
    ) -> Result<(tempfile::TempDir, Log<Adder>, Applier<Adder>), StorageError<TypeConfig<Adder>>> {
        let dir = tempfile::tempdir().unwrap();
        let store = storage::open(dir.path()).unwrap();
        let (snapshots, damaged) = Snapshots::open(&dir.path().join("snapshots")).unwrap();
        let applier = Applier::load(Adder::default(), Arc::new(snapshots), damaged, None, 1).unwrap();
        Ok((dir, Log::new(Writer::start(store).unwrap()), applier))
    }
}

#[tokio::test]
async fn sled_passes_the_suite() {
    Suite::test_all(Builder).await.unwrap();
}
