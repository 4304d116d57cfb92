"""Starts Patroni on the right data.

Patroni calls the name of a cluster its scope. Each restore begins a new scope, so that a member with the data
from before the restore cannot win an election. etcd stores the current scope, and each volume stores its own.
"""

import json
import os
import shutil
import sys
import time
from pathlib import Path

import yaml
from patroni.postgresql.config import ConfigHandler

import database
import dcs
from database import PGDATA, log

SLOT = int(os.environ["MINIJOB_ALLOC_INDEX"])
SCOPE_KEY = "/scope"
SCOPE_FILE = PGDATA.with_name("scope")
FIRST_SCOPE = "db"


def get(key):
    return dcs.etcdctl("get", "--print-value-only", key)


def save_scope(scope):
    draft = SCOPE_FILE.with_suffix(".new")
    draft.write_text(scope)
    database.run("sync", draft, draft.parent)
    draft.rename(SCOPE_FILE)
    database.run("sync", draft.parent)


def join_scope():
    """Prepares the volume, and returns the current scope. Returns None if the member must wait."""
    current = get(SCOPE_KEY)
    own = SCOPE_FILE.read_text() if SCOPE_FILE.exists() else None
    if own == current:
        return current

    if not current and not own:
        if SLOT != 0:
            log("waiting until db.0 has created or restored the database")
            return None
        if PGDATA.exists():
            # A database from the recipe `postgres` has no role for the replicas yet.
            database.set_passwords_and_stop(database.start_privately(PGDATA), PGDATA)
        else:
            database.create()
        current = FIRST_SCOPE
        dcs.etcdctl("put", SCOPE_KEY, current)
    elif own and PGDATA.exists():
        # A newly created database never replaces data.
        if current in ("", FIRST_SCOPE) or not get(f"/service/{current}/leader"):
            log(
                "waiting for a restored primary; if etcd has lost its data, choose the last primary with "
                "`minijob exec db.N -- python3 /recipe/member.py elect`"
            )
            return None
        old_data = PGDATA.rename(PGDATA.with_name(f"before-{current}"))
        log(f"the database was restored; the previous data stays in {old_data} until you delete it")
    elif not current:
        log("waiting for a restore, because this member and etcd are both empty")
        return None

    save_scope(current)
    return current


def read_configuration():
    return yaml.safe_load(Path("/recipe/patroni.conf").read_text())


def check_configuration():
    """Refuses the settings that Patroni would drop with a warning, and a wrong bucket or password."""
    config = read_configuration()
    shared, own = config["dynamic"]["postgresql"]["parameters"], config["postgresql"]["parameters"]

    for name, (_, is_valid, _) in ConfigHandler.CMDLINE_OPTIONS.items():
        if name in own:
            raise RuntimeError(f"patroni.conf: Patroni reads {name} only from the section `dynamic`")
        if name in shared and not is_valid(shared[name]):
            raise RuntimeError(f"patroni.conf: Patroni does not accept `{name}: {shared[name]}`")

    # With -C, PostgreSQL parses its settings and exits.
    settings = [f"--{name}={value}" for name, value in (shared | own).items()]
    database.run("postgres", "-C", "port", "-D", "/tmp", "--config_file=/dev/null", *settings)
    database.check_settings()


def configure(scope):
    """Stores the shared settings in etcd, and returns the path of a file with this member's settings."""
    config = read_configuration()
    dcs.etcdctl("put", f"/service/{scope}/config", json.dumps(config.pop("dynamic")))

    name = f"db-{SLOT}"
    config.update(scope=scope, name=name)
    config["etcd3"] = {
        "hosts": [f"{member}:{dcs.CLIENT_PORT}" for member in dcs.MEMBERS],
        "protocol": "https",
        "cacert": dcs.CERTIFICATE,
        "cert": dcs.CERTIFICATE,
        "key": dcs.KEY,
    }
    config["restapi"].update(
        connect_address=f"{name}:8008",
        authentication={"username": "patroni", "password": os.environ["API_PASSWORD"]},
    )
    config["postgresql"].update(
        connect_address=f"{name}:5432",
        data_dir=str(PGDATA),
        authentication={
            "superuser": {"username": "postgres", "password": os.environ["PGPASSWORD"]},
            "replication": {"username": "replicator", "password": os.environ["REPLICATION_PASSWORD"]},
        },
    )

    path = Path(os.environ["PATRONICTL_CONFIG_FILE"])
    path.touch(mode=0o600)
    path.write_text(yaml.safe_dump(config))
    return path


def discard_interrupted_copy():
    # pg_basebackup writes the label first and the control file last. Patroni would wait for an operator.
    label = PGDATA / "backup_label"
    if label.exists() and not (PGDATA / "global/pg_control").exists():
        log("the copy of the primary's data was interrupted, and begins again")
        shutil.rmtree(PGDATA)


def serve():
    discard_interrupted_copy()

    config = None
    while not config:
        try:
            scope = join_scope()
            config = scope and configure(scope)
        except ConnectionError as error:
            log(error)
        if not config:
            time.sleep(2)

    # This variable would override the password with which a replica connects.
    del os.environ["PGPASSWORD"]
    database.exec_with_backups("patroni", config)


def elect():
    """Begins a scope with the data in this volume. The other members set their data aside, and copy it."""
    if not (PGDATA / "global/pg_control").exists():
        raise RuntimeError("this member has no database; choose another one")

    previous = get(SCOPE_KEY)
    scope = f"db-{database.now():%Y%m%d-%H%M%S}"
    save_scope(scope)
    dcs.etcdctl("put", SCOPE_KEY, scope)

    # A member on an unreachable node may still be running. Patroni exits when it sees a foreign system ID.
    if previous:
        dcs.etcdctl("put", f"/service/{previous}/initialize", "0" * 19)


def check_restore():
    # The last step of the restore needs etcd, which takes over a minute to start in a rebuilt cluster.
    dcs.etcdctl("get", SCOPE_KEY, "--dial-timeout=2m", "--command-timeout=2m")
    database.check_restore()


def restore():
    database.restore()
    elect()


if __name__ == "__main__":
    dcs.write_certificate()
    try:
        database.main(serve, elect, check_configuration, check_restore, restore)
    except ConnectionError as error:
        sys.exit(str(error))
