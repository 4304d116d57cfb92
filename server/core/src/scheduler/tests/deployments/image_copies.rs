//! The images that the nodes keep after a series of deployments.

use proto::images::{Digest, ImageKey, StoredImage};

use super::kept_volumes::{image, running};
use crate::state::images::copies::{Inventory, Step, docker_nodes, used_images};

#[test]
fn current_and_previous_image_get_two_copies_and_older_builds_only_stay() {
    for (repository, kept) in [("minijob.internal/web", 5), ("registry.local/web", 2)] {
        let stored = |number: u8| {
            let id = Digest::from_hash(&[number; 32]);
            let key = ImageKey { namespace: "default".into(), reference: format!("{repository}@{id}") };
            StoredImage { key, id, architecture: "amd64".into() }
        };
        let mut cluster = running(3);
        for number in 1..=7 {
            cluster.put(image(&stored(number).key.reference, true));
            cluster.run(30);
        }

        let state = &cluster.world.state;
        let (used, nodes) = (used_images(state), docker_nodes(state));
        assert!(used.keys().cloned().eq((8 - kept..8).map(|number| stored(number).key)), "{:?}", used.keys());

        let steps = |number, copies| {
            let held = |index| Vec::from_iter((index < copies).then(|| stored(number)));
            let inventory: Inventory =
                nodes.iter().enumerate().map(|(index, node)| (*node, held(index))).collect();
            let key = stored(number).key;
            used.get(&key).map(|image| image.next_steps(state, &key, &inventory)).unwrap_or_default()
        };
        assert_eq!(steps(7, 0), [Step::Save(cluster.occupants()[0].node)]);
        assert_eq!(steps(6, 1), [1, 2].map(|to| Step::Copy { from: nodes[0], to: nodes[to] }));
        assert_eq!((steps(7, 2), steps(5, 1)), (vec![], vec![]));
    }
}
