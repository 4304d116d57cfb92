//! Adds the settings whose validity depends on the whole job: networks, container names and `colocate`.

use std::collections::BTreeMap;

use proto::model::{
    DockerVolumeOptions, Endpoint, Job, JobType, NamedNetwork, Program, Subnet, Update, Volume, VolumeSource,
};

/// Each bit of `bits` turns some of the settings on. `text` is the value of all labels and options.
pub(super) fn with_docker_settings(mut job: Job, bits: u8, text: &str) -> Job {
    let bit = |at: u8| bits & (1 << at) != 0;
    let map = || BTreeMap::from_iter(bit(0).then(|| ("a.b".to_owned(), text.to_owned())));
    let subnet = Subnet {
        subnet: "10.9.0.0/16".into(),
        gateway: bit(1).then(|| "10.9.0.1".into()),
        ip_range: bit(1).then(|| "10.9.8.0/24".into()),
        aux_addresses: BTreeMap::from_iter(bit(1).then(|| ("nas".to_owned(), "10.9.0.2".to_owned()))),
    };
    let subnets = vec![subnet, Subnet { subnet: "fd00::/64".into(), ..Subnet::default() }];
    let (name, driver) = ("shop_back".to_owned(), bit(2).then(|| "plugin".to_owned()));
    let (internal, ipv6, cluster, external) = (bit(3), bit(4), bit(1), false);
    let own = NamedNetwork {
        name,
        external,
        cluster,
        internal,
        ipv6,
        driver,
        options: map(),
        subnets,
        labels: map(),
    };
    let proxy = NamedNetwork { name: "proxy".into(), external: true, ..NamedNetwork::default() };
    let docker = DockerVolumeOptions { external, driver: own.driver.clone(), options: map(), labels: map() };
    let mut may_be_unique = bit(5);
    for group in job.groups.values_mut() {
        group.rerun = group.kind == JobType::Batch && bit(0);
        for volume in group.volumes.values_mut() {
            volume.multi_writer = bit(2);
            volume.create = bit(1) && matches!(volume.source, VolumeSource::Path(_));
        }
        for task in group.tasks.values_mut() {
            let Program::Container(container) = &mut task.program else { continue };
            task.mounts
                .iter_mut()
                .filter(|_| bit(2))
                .for_each(|it| it.options = vec!["z".into(), "rslave".into()]);
            (container.anonymous_volumes, container.ephemeral) =
                (Vec::from_iter(bit(3).then(|| "/a".into())), bit(4));
            container.recreate = bit(2);
            container.build = bit(1).then(|| Box::new(build(bit(2), bit(3))));
            let owner = bit(3).then_some(proto::model::FileOwner { uid: 1000, gid: 50 });
            task.files.iter_mut().for_each(|file| file.owner = owner);
            for secret in task.secrets.iter_mut().filter(|secret| secret.file.is_some()) {
                (secret.owner, secret.mode) = (owner, bit(4).then_some(0o440));
            }
            if !container.network.publishes() || !bit(6) {
                continue;
            }
            let mut endpoint =
                Endpoint { aliases: Vec::from_iter(bit(1).then(|| "db".into())), ..Endpoint::default() };
            if std::mem::take(&mut may_be_unique) {
                container.name = Some("none".into());
                (endpoint.ipv4_address, endpoint.ipv6_address) =
                    ("10.9.0.3".parse().ok(), "fd00::3".parse().ok());
                (group.count, group.update) = (1, Update::default());
                group.services.iter_mut().for_each(|service| service.canary_tags.clear());
            }
            container.networks = [("back".into(), endpoint), ("proxy".into(), Endpoint::default())].into();
            group.networks = [("back".into(), own.clone()), ("proxy".into(), proxy.clone())].into();
            let volume =
                Volume { docker: docker.clone(), ..Volume::new(VolumeSource::Docker("shop_data".into())) };
            group.volumes.insert("docker-named-volume".into(), Volume { shared: true, ..volume });
        }
    }
    super::mount_all_volumes(&mut job);
    let colocated = Job { colocate: bit(7), ..job.clone() };
    if crate::validate::validate(&colocated).is_ok() { colocated } else { job }
}

fn build(is_short: bool, is_inline: bool) -> proto::model::Build {
    let short = proto::model::Build { context: "/srv/shop".into(), ..Default::default() };
    if is_short {
        return short;
    }

    proto::model::Build {
        dockerfile: (!is_inline).then(|| "Dockerfile.prod".into()),
        dockerfile_inline: is_inline.then(|| "FROM a\nRUN echo ${HOME}\n".into()),
        target: Some("web".into()),
        args: [("VERSION".into(), "3".into())].into(),
        options: vec!["--ssh=default".into()],
        ..short
    }
}
