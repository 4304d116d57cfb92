"""Creates, backs up, monitors and restores the database, with the programs of PostgreSQL and pgBackRest."""

import json
import os
import re
import shutil
import subprocess
import sys
import time
from datetime import datetime, timedelta, timezone
from pathlib import Path

# A base backup starts daily at this hour in UTC. Between full backups, it holds only the changed files.
BACKUP_HOUR = 2
FULL_BACKUP_INTERVAL = timedelta(days=7)

# The job db-monitor raises an alert beyond these limits.
MAX_BACKUP_AGE = timedelta(hours=30)
MAX_ARCHIVE_DELAY = timedelta(seconds=60)

PGDATA = Path(os.environ["PGDATA"])
CHOSEN_BACKUP = os.environ.get("MINIJOB_PARAM_BACKUP", "latest")

# Status codes of `pgbackrest info`. A stanza is the part of the bucket that belongs to one database.
STANZA_OK, STANZA_MISSING, STANZA_WITHOUT_BACKUP, STANZA_INCOMPLETE = 0, 1, 2, 3

# pgBackRest exits with 1 for a missing file. PostgreSQL takes every code below 126 for the end of the WAL.
RESTORE_COMMAND = 'pgbackrest archive-get %f "%p"; code=$?; [ $code -le 1 ] || code=126; exit $code'
# An exit code of `pgbackrest archive-push`.
ARCHIVED_WITH_OTHER_CONTENT = "45"
WAL_SEGMENT_BYTES = 16 << 20


def log(message):
    print(message, file=sys.stderr, flush=True)


def run(*command, stdin=""):
    result = subprocess.run(command, input=stdin, capture_output=True, text=True)
    if result.returncode != 0:
        raise RuntimeError(f"{command[0]} failed: {result.stderr.strip() or result.stdout.strip()}")
    return result.stdout.strip()


def sql(script, host="/var/run/postgresql"):
    connection = f"host={host} user=postgres connect_timeout=5"
    return run("psql", "-XAtq", "--set=ON_ERROR_STOP=1", connection, stdin=script)


def now():
    return datetime.now(timezone.utc)


def end_of(backup):
    # pgBackRest rounds down to a second.
    return datetime.fromtimestamp(backup["timestamp"]["stop"] + 1, timezone.utc)


def timeline_of(wal_file):
    return int(wal_file[:8], 16)


def read_stanza():
    # `info` exits with 0 even if it cannot read the bucket.
    stanza = json.loads(run("pgbackrest", "info", "--output=json", "--io-timeout=5"))[0]
    status = stanza["repo"][0]["status"]
    if status["code"] not in (STANZA_OK, STANZA_MISSING, STANZA_WITHOUT_BACKUP, STANZA_INCOMPLETE):
        cause = status["message"].splitlines()[0].rstrip(":")
        raise RuntimeError(
            f"cannot read the bucket: {cause}; "
            "check pgbackrest.conf and the secrets s3-key-id, s3-key and db-backup-key"
        )
    return stanza


def check_password(role, variable, secret):
    """Refuses a secret that the running database does not accept. Returns whether the database has answered."""
    login = ["psql", "-Xc", "", f"host=db user={role} dbname=postgres connect_timeout=3"]
    environment = os.environ | {"PGPASSWORD": os.environ[variable]}
    result = subprocess.run(login, env=environment, capture_output=True, text=True)
    if "password authentication failed" in result.stderr:
        raise RuntimeError(
            f"the secret {secret} is not the password of the role {role}; "
            "change the password with ALTER ROLE first, and then set the secret"
        )
    return result.returncode == 0


def check_settings():
    read_stanza()
    has_answered = check_password("postgres", "PGPASSWORD", "db-password")
    if has_answered and "REPLICATION_PASSWORD" in os.environ:
        check_password("replicator", "REPLICATION_PASSWORD", "db-replication")


def start_privately(directory):
    """Starts a server that no client can reach. Its WAL stays on disk until the real server archives it."""
    options = "-c listen_addresses= -c archive_mode=on -c archive_command= -c synchronous_standby_names="
    # With a hot standby, the recovery would pause at a raised limit such as max_connections.
    recovery = ["-c", "hot_standby=off", "-c", f"restore_command={RESTORE_COMMAND}"]
    server = subprocess.Popen(["postgres", "-D", directory, *recovery, *options.split()])

    while server.poll() is None:
        time.sleep(1)
        if subprocess.run(["pg_isready", "--quiet"]).returncode == 0:
            return server
    raise RuntimeError("PostgreSQL did not start; if its log says that the WAL ends too early, choose `latest`")


def set_passwords_and_stop(server, directory):
    sql("\\getenv password PGPASSWORD\n alter role postgres password :'password'")
    if "REPLICATION_PASSWORD" in os.environ:
        if not sql("select 1 from pg_roles where rolname = 'replicator'"):
            sql("create role replicator login replication")
        sql("\\getenv password REPLICATION_PASSWORD\n alter role replicator password :'password'")

    run("pg_ctl", "stop", "--no-wait", "-D", directory)
    if server.wait() != 0:
        raise RuntimeError("PostgreSQL did not shut down cleanly")


def create():
    """Creates an empty database, unless the bucket shows that a database has existed before."""
    if read_stanza()["status"]["code"] != STANZA_MISSING:
        raise RuntimeError(
            "the volume is empty, but the bucket has backups; run `minijob volume restore db --from "
            "restore.yml`, or change repo1-path in pgbackrest.conf to start with an empty database"
        )

    # An interrupted attempt must not look like a database.
    draft = PGDATA.with_name("draft")
    shutil.rmtree(draft, ignore_errors=True)
    run("initdb", "--data-checksums", "--encoding=UTF8", draft)
    # Connections by service name can come from any address, so no address is trusted.
    (draft / "pg_hba.conf").write_text("local all all peer\nhost all all all scram-sha-256\n")
    set_passwords_and_stop(start_privately(draft), draft)

    draft.rename(PGDATA)
    run("sync", "--file-system", PGDATA)


def due_backup(backups, timeline):
    """Returns the type of the base backup that is due, or None."""
    full = [backup for backup in backups if backup["type"] == "full"]
    if not full:
        return "full"

    scheduled = now().replace(hour=BACKUP_HOUR, minute=0, second=0)
    if scheduled > now():
        scheduled -= timedelta(days=1)
    if end_of(backups[-1]) < scheduled:
        return "full" if now() - end_of(full[-1]) > FULL_BACKUP_INTERVAL else "diff"

    # A failed primary may not have archived its last WAL, and no restore can cross such a gap.
    return "diff" if timeline_of(backups[-1]["archive"]["stop"]) != timeline else None


def back_up_if_due():
    if sql("select pg_is_in_recovery()") == "t":
        return

    backups = read_stanza()["backup"]
    if not backups:
        run("pgbackrest", "stanza-create")

    kind = due_backup(backups, timeline_of(sql("select pg_walfile_name(pg_current_wal_lsn())")))
    if kind:
        run("pgbackrest", "backup", f"--type={kind}", "--archive-timeout=900")
        log(f"finished a {kind} backup")


def back_up_forever():
    while subprocess.run(["pg_isready", "--quiet"]).returncode != 0:
        time.sleep(2)

    # Patroni first starts a primary as a replica, so the first attempts follow each other quickly.
    pause = 2
    while True:
        try:
            back_up_if_due()
        except Exception as error:
            log(f"cannot back up, and will try again: {error}")
        time.sleep(pause)
        pause = min(pause * 2, 60)


def exec_with_backups(*command):
    """Replaces this process with the server. Backups run beside it, because they read the primary's files."""
    # A restarted container reuses process IDs, so old lock files could name a running process.
    for lock in (PGDATA / "postmaster.pid", Path("/var/run/postgresql/.s.PGSQL.5432.lock")):
        lock.unlink(missing_ok=True)

    # PostgreSQL takes the failure of any child process for a crash, so the loop must not be its child.
    subprocess.run(["setsid", "--fork", sys.executable, __file__, "back-up-forever"], check=True)
    os.execvp(command[0], command)


def serve(*options):
    if not PGDATA.exists():
        create()
    exec_with_backups("postgres", *options)


def check_archive_error(wal_file, exit_code):
    """Fails unless the file that could not be archived is a leftover of a failover.

    Each member has another version of the last segment of a timeline. No restore reads it, because the next
    timeline has its own copy. But PostgreSQL would retry it forever, and archive no later WAL.
    """
    newest = max((timeline_of(file.name) for file in PGDATA.glob("pg_wal/*.history")), default=1)
    if exit_code != ARCHIVED_WITH_OTHER_CONTENT or timeline_of(wal_file) >= newest:
        raise RuntimeError(f"cannot archive {wal_file}")
    log(f"skipped {wal_file}, because its timeline has ended")


def monitor():
    oldest_waiting = """select coalesce(extract(epoch from now() - min(modification)), 0)::int
                        from pg_ls_archive_statusdir() where name like '%.ready'"""
    delay = timedelta(seconds=int(sql(oldest_waiting, host="db")))
    if delay > MAX_ARCHIVE_DELAY:
        raise RuntimeError(f"WAL archiving is {delay} behind; see `minijob logs db`")

    backups = read_stanza()["backup"]
    if not backups:
        raise RuntimeError("the bucket has no base backup yet; see `minijob logs db`")
    if now() - end_of(backups[-1]) > MAX_BACKUP_AGE:
        raise RuntimeError(f"the last base backup is from {end_of(backups[-1])}; see `minijob logs db`")
    if backups[-1].get("error"):
        raise RuntimeError(f"the database has corrupt pages; see `pgbackrest info --set={backups[-1]['label']}`")


def read_restorable_stanza():
    stanza = read_stanza()
    if not stanza["backup"]:
        raise RuntimeError("the bucket has no backup of this namespace; check pgbackrest.conf")
    return stanza


def list_backups():
    backups = read_restorable_stanza()["backup"]
    for backup in backups:
        print(end_of(backup).isoformat(), backup["type"], "backup")
    print(f"Choose `latest`, or any time from {end_of(backups[0]).isoformat()} on.")


def chosen_time():
    """Returns the time in `--backup`, or None for the end of the archive."""
    text = CHOSEN_BACKUP
    if text in ("latest", "before-gap"):
        return None

    try:
        target = datetime.fromisoformat(text)
    except ValueError:
        target = None
    if not target or not target.tzinfo:
        raise RuntimeError(f"`{text}` is not `latest` or a time with a zone, such as 2030-01-31T14:05:00Z")
    if target > now():
        raise RuntimeError(f"{text} is in the future; use `--backup latest`")
    return target


def wal_position(text):
    high, low = text.split("/")
    return int(high, 16) << 32 | int(low, 16)


def segment_of(wal_file):
    return (int(wal_file[8:16], 16) << 32) // WAL_SEGMENT_BYTES + int(wal_file[16:24], 16)


def archive_path(stanza):
    return f"archive/{stanza['name']}/{stanza['archive'][-1]['id']}"


def find_timeline(stanza, target):
    """Returns the timeline that leads through `target`, and the position at which it left each ancestor.

    Every failover and restore begins a timeline. The newest one lacks the periods that restores have undone.
    """
    archive = archive_path(stanza)
    files = json.loads(run("pgbackrest", "repo-ls", archive, "--output=json", r"--filter=\.history$"))

    timeline, forks = timeline_of(stanza["backup"][0]["archive"]["stop"]), {}
    for name in sorted(files):
        history = run("pgbackrest", "repo-get", f"{archive}/{name}")
        entries = [line.split("\t") for line in history.splitlines() if line]

        is_restore = entries[-1][2] != "no recovery target specified"
        if target and is_restore and files[name]["time"] > target.timestamp():
            break
        timeline = timeline_of(name)
        forks = {int(parent): wal_position(position) for parent, position, _ in entries}
    return timeline, forks


def find_gap(stanza, backup, timeline, forks):
    """Returns the time at which the WAL before the first gap after a backup was archived, or None.

    A primary leaves a gap if it fails while its archiving is behind. A recovery would silently end there.
    """
    listing = run("pgbackrest", "repo-ls", archive_path(stanza), "--recurse", "--output=json")

    archived_at = {}
    for path, file in json.loads(listing).items():
        name = Path(path).name
        if not re.match("[0-9A-F]{24}-", name):
            continue

        # The segment in which a timeline forks belongs to the new timeline.
        own, segment = timeline_of(name), segment_of(name)
        if own == timeline or segment < forks.get(own, 0) // WAL_SEGMENT_BYTES:
            archived_at[segment] = file["time"]

    last = segment_of(backup["archive"]["stop"])
    while last + 1 in archived_at:
        last += 1

    if last >= max(archived_at, default=0):
        return None
    return datetime.fromtimestamp(archived_at.get(last, backup["timestamp"]["stop"]), timezone.utc)


def plan_restore():
    """Returns the options of `pgbackrest restore` for the chosen time."""
    target = chosen_time()
    stanza = read_restorable_stanza()
    oldest = end_of(stanza["backup"][0])
    if target and target < oldest:
        raise RuntimeError(f"{target} is before the oldest backup; choose {oldest.isoformat()} or later")

    timeline, forks = find_timeline(stanza, target)
    for backup in reversed(stanza["backup"]):
        own = timeline_of(backup["archive"]["stop"])
        is_ancestor = own in forks and wal_position(backup["lsn"]["stop"]) <= forks[own]
        if (own == timeline or is_ancestor) and (not target or end_of(backup) <= target):
            break
    else:
        raise RuntimeError("no base backup leads to that time; choose the time of a listed backup")

    gap = find_gap(stanza, backup, timeline, forks)
    if gap:
        problem = f"the WAL has a gap from {gap}, or from an earlier time if archiving was behind"
        if CHOSEN_BACKUP == "latest" or (target and target > gap):
            raise RuntimeError(f"{problem}; choose another time, or `--backup before-gap`")
        print(f"Warning: {problem}.")

    print(f"The restore replays the WAL from {end_of(backup)} to {target or 'its end'}.", flush=True)
    options = [f"--set={backup['label']}", f"--target-timeline={'current' if own == timeline else timeline}"]
    if target:
        options += ["--type=time", f"--target={target}", "--target-action=promote"]
    return options


def check_restore():
    plan_restore()

    # A recovery reaches its time only at a later commit, which an idle database lacks.
    try:
        sql("set synchronous_commit = local; select pg_current_xact_id(); select pg_switch_wal()", host="db")
    except RuntimeError:
        print("The database does not answer. Transactions that it has not archived will be missing.")


def restore():
    run("pgbackrest", "restore", *plan_restore())
    server = start_privately(PGDATA)

    # A replica that inherited these settings would stop at the same time.
    for setting in ("time", "action", "timeline"):
        sql(f"alter system reset recovery_target_{setting}")
    sql("alter system reset restore_command")

    # The secrets may have changed since the backup.
    set_passwords_and_stop(server, PGDATA)


def rehearse():
    """Restores into the container's own disk space and reads every table. Nothing is written to the bucket."""
    size = max(backup["info"]["size"] for backup in read_restorable_stanza()["backup"])
    if shutil.disk_usage(PGDATA.parent).free < 2 * size:
        raise RuntimeError(f"a rehearsal needs {2 * size >> 20} MiB of free disk space; set `node` in its job")

    run("pgbackrest", "restore", *plan_restore())
    start_privately(PGDATA)

    # The IDs below 16384 belong to PostgreSQL's own tables.
    count_rows = r"""select format('select %L, count(*) from %s', oid::regclass, oid::regclass) from pg_class
                     where relkind = 'r' and relpersistence = 'p' and oid >= 16384 order by 1 \gexec"""
    for name in sql("select datname from pg_database where not datistemplate and datallowconn").splitlines():
        os.environ["PGDATABASE"] = name
        run("pg_amcheck", "--install-missing")
        for line in sql(count_rows).splitlines():
            table, _, rows = line.rpartition("|")
            print(f"{name}: {table} has {rows} rows")

    run("pg_ctl", "stop", "--mode=immediate")
    shutil.rmtree(PGDATA)


def main(*commands):
    by_name = {command.__name__.replace("_", "-"): command for command in commands}
    if len(sys.argv) < 2 or sys.argv[1] not in by_name:
        sys.exit(f"usage: {sys.argv[0]} {'|'.join(by_name)}")

    try:
        by_name[sys.argv[1]](*sys.argv[2:])
    except RuntimeError as error:
        sys.exit(str(error))


if __name__ == "__main__":
    restores = (list_backups, check_restore, restore, rehearse)
    main(serve, back_up_forever, check_settings, check_archive_error, monitor, *restores)
