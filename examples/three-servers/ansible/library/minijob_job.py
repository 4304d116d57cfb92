#!/usr/bin/python
# -*- coding: utf-8 -*-
# SPDX-License-Identifier: Apache-2.0
"""Ansible module that manages minijob jobs by running the minijob CLI."""

from __future__ import absolute_import, division, print_function

__metaclass__ = type

DOCUMENTATION = r"""
---
module: minijob_job
short_description: Submit, start, stop and delete minijob jobs
description:
  - Manages jobs with the C(minijob) CLI, which must be installed on the target host.
  - The module is idempotent and reports no change if the job is already in the requested state.
  - Use only one state per job in a play. I(state=present) starts a stopped job, so following it with
    I(state=disabled) starts and stops the job on every run.
options:
  state:
    description:
      - C(present) submits the jobs in the job file, and starts them if they are stopped.
      - C(enabled) starts an existing job without changing it.
      - C(disabled) stops an existing job and keeps its history.
      - C(absent) stops a job and deletes it, including its history.
    type: str
    choices: [present, enabled, disabled, absent]
    default: present
  name:
    description:
      - The job's name. Required unless I(state=present).
      - If it is set with I(state=present), the job file must define exactly this job.
    type: str
  src:
    description:
      - The path of the job file on the target host. For a directory, all *.yml and *.yaml files are read.
      - Relative paths in a job file are resolved against the file's directory.
    type: path
  content:
    description:
      - The contents of the job file, as an alternative to I(src). Paths in the contents must be absolute.
    type: str
  vars:
    description:
      - Values for C(${var.NAME}) in the job file. They are passed to the CLI in a private temporary file.
    type: dict
    default: {}
  namespace:
    description: The job's namespace. Defaults to the context's namespace, or else C(default). A job
      file that names another namespace is refused.
    type: str
  wait:
    description:
      - Whether to wait until the job reaches the requested state. The task fails if the job does not.
      - C(present) and C(enabled) wait until the job is healthy, or until a batch job is complete.
      - C(disabled) waits until all allocations have stopped, and C(absent) waits until the job is deleted.
      - The module also waits if it changed nothing.
    type: bool
    default: true
  timeout:
    description: The maximum time to wait, in seconds. A timeout does not cancel the operation.
    type: int
    default: 300
  context:
    description: The name of a context in the remote user's C(contexts.yml).
    type: str
  addr:
    description:
      - The server addresses, such as C(10.0.0.1:4650), as an alternative to I(context).
      - Defaults to C(MINIJOB_ADDR), then the current context, then the target host.
    type: list
    elements: str
  token:
    description: The API token. Defaults to C(MINIJOB_TOKEN). It never appears in output or command lines.
    type: str
  token_file:
    description: A file on the target host that contains the API token.
    type: path
  ca:
    description: The path of the cluster's CA certificate on the target host. Needed if the servers use TLS.
    type: path
  executable:
    description: The name or path of the minijob binary.
    type: str
    default: minijob
notes:
  - Check mode runs C(minijob plan --exit-code) or reads the job's status. C(--diff) shows the plan.
  - If no connection option is set, the module uses the CLI's default connection settings.
author:
  - The minijob authors
"""

EXAMPLES = r"""
- name: Deploy a job from a file on the target host
  minijob_job:
    name: shop
    src: /srv/jobs/shop.yml
    vars: {tag: "1.5"}

- name: Deploy a job from a file on the controller
  minijob_job:
    content: "{{ lookup('file', 'jobs/shop.yml') }}"
    addr: [10.0.0.1:4650, 10.0.0.2:4650, 10.0.0.3:4650]
    token: "{{ vault_minijob_token }}"

- name: Preview the changes
  minijob_job:
    src: /srv/jobs/shop.yml
  check_mode: true
  diff: true

- name: Stop the job and keep its history
  minijob_job:
    name: shop
    state: disabled

- name: Start the stopped job
  minijob_job:
    name: shop
    state: enabled

- name: Stop and delete the job
  minijob_job:
    name: shop
    state: absent
"""

RETURN = r"""
msg:
  description: A summary of the result for each job, or the error message and hint from C(minijob).
  returned: always
  type: str
  sample: "shop: submitted, version 2, healthy"
jobs:
  description: The JSON output of C(minijob --json), one document per job. See docs/reference/api.md.
  returned: success
  type: list
  elements: dict
version:
  description: The job's version. Returned only if the task concerns exactly one job.
  returned: success
  type: int
  sample: 2
stdout:
  description: The standard output of the last command.
  returned: always
  type: str
hint:
  description: A suggested next step, if the error has one.
  returned: failure
  type: str
details:
  description: The individual errors, each with file, line and column.
  returned: failure
  type: list
  elements: str
diff:
  description: The plan, as text.
  returned: with --diff
  type: dict
"""

import json
import os
import time

from ansible.module_utils.basic import AnsibleModule

# Exit codes of minijob.
DONE = 0
NOT_FOUND = 3
WOULD_CHANGE = 10
# Commands that can modify the cluster. Their output has a `changed` field.
WRITE_COMMANDS = ("run", "start", "stop")
# The name of the temporary context that is created for a task.
CONTEXT = "ansible"
# Seconds between status polls.
POLL_INTERVAL = 0.5
# Terminal allocation states.
TERMINAL_STATES = ("complete", "failed", "stopped")


def documents(text):
    """Parses one JSON document per line, skipping lines that are not valid JSON."""
    found = []
    for line in text.splitlines():
        try:
            found.append(json.loads(line))
        except ValueError:
            continue
    return found


class Minijob(object):
    """Runs the minijob CLI for one Ansible task."""

    def __init__(self, module):
        self.module = module
        self.flags, self.env = [], {"NO_COLOR": "1"}
        self.stdout, self.changed = "", False
        given = module.params
        if given["context"]:
            self.flags += ["--context", given["context"]]
        else:
            self.connect(
                given["addr"] or [a for a in os.environ.get("MINIJOB_ADDR", "").split(",") if a],
                given["token"] or ("" if given["token_file"] else os.environ.get("MINIJOB_TOKEN", "")),
            )
        if given["namespace"]:
            self.flags += ["--namespace", given["namespace"]]

    def connect(self, addr, token):
        """Creates a temporary context from the connection options, to keep the token off the command line."""
        given = self.module.params
        if not any(given[option] for option in ("addr", "token", "token_file", "ca")):
            return
        home = os.path.join(self.module.tmpdir, "minijob-config")
        token_file = given["token_file"]
        if token:
            # Use a separate file, because errors in contexts.yml quote the offending line.
            token_file = os.path.join(home, "token")
            self.write_private(token_file, token)
        settings = {"address": addr or ["127.0.0.1:4650"], "token_file": token_file, "ca": given["ca"]}
        settings = dict((key, value) for key, value in settings.items() if value)
        self.write_private(os.path.join(home, "minijob", "contexts.yml"), json.dumps({CONTEXT: settings}))
        self.env["XDG_CONFIG_HOME"] = home
        # The --context flag takes precedence over environment variables.
        self.flags += ["--context", CONTEXT]

    def write_private(self, path, text):
        """Writes a file with mode 0600. Ansible deletes it with the task's temporary directory."""
        if not os.path.isdir(os.path.dirname(path)):
            os.makedirs(os.path.dirname(path), 0o700)
        handle = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600)
        with os.fdopen(handle, "w") as out:
            out.write(text)

    def run(self, *args, **options):
        """Runs a command and returns its exit code and output. Fails the task on an unexpected exit code."""
        expected, as_text = options.get("expected", (DONE,)), options.get("as_text", False)
        command = [self.module.params["executable"]] + self.flags + ([] if as_text else ["--json"]) + list(args)
        try:
            code, out, err = self.module.run_command(
                command, data=options.get("data"), environ_update=self.env, handle_exceptions=False
            )
        except OSError as cause:
            self.fail(
                "cannot run `%s`: %s" % (command[0], cause.strerror),
                "install minijob on this host, or set `executable` to its path",
            )
        self.stdout = out
        # Record changes even if the command fails afterward.
        self.changed = self.changed or args[0] in WRITE_COMMANDS and any(each.get("changed") for each in documents(out))
        if code not in expected:
            errors = [each for each in documents(err) if isinstance(each, dict) and "kind" in each]
            if errors:
                error = errors[-1]
                self.fail(error["message"], error.get("hint", ""), error.get("details", []), code)
            self.fail(err.strip() or out.strip() or "`%s` exited with code %d" % (args[0], code), code=code)
        return code, out if as_text else documents(out)

    def fail(self, message, hint="", details=(), code=1):
        """Fails the task with an error message, its details and a hint."""
        text = "\n".join([message] + list(details) + ([hint] if hint else []))
        self.module.fail_json(
            msg=text, hint=hint, details=list(details), rc=code, stdout=self.stdout, changed=self.changed
        )

    def succeed(self, changed, messages, jobs, diff=None):
        """Exits successfully and reports what changed, or what would change in check mode."""
        result = {"changed": changed, "msg": "; ".join(messages), "jobs": jobs, "stdout": self.stdout}
        if len(jobs) == 1 and jobs[0].get("version"):
            result["version"] = jobs[0]["version"]
        if diff is not None:
            result["diff"] = {"prepared": diff}
        self.module.exit_json(**result)

    def status(self, name, must_exist=True):
        """Returns the job's status, or None if the job does not exist and `must_exist` is false."""
        code, found = self.run("status", name, expected=(DONE,) if must_exist else (DONE, NOT_FOUND))
        return found[0] if code == DONE else None

    def wait(self, name, goal, condition, must_exist=True):
        """Polls until the job's status meets `condition` and returns it. Fails the task on timeout."""
        given = self.module.params
        until = time.time() + given["timeout"]
        while True:
            status = self.status(name, must_exist)
            if condition(status):
                return status
            if time.time() >= until:
                reason = (status or {}).get("message") or "the job is %s" % (status or {}).get("health", "unknown")
                self.fail(
                    "%s: timed out after %ds waiting for the job to be %s: %s" % (name, given["timeout"], goal, reason),
                    "the operation continues; check it with `minijob status %s`, or increase `timeout`" % name,
                )
            time.sleep(POLL_INTERVAL)


def present(minijob):
    """Submits the job file if it would change anything or if `wait` is set."""
    module, given = minijob.module, minijob.module.params
    source, data = ([given["src"]], None) if given["src"] else (["-"], given["content"])
    if given["vars"]:
        path = os.path.join(module.tmpdir, "minijob-vars", "vars.yml")
        # Every JSON document is a YAML document.
        minijob.write_private(path, json.dumps(dict((key, text_of(value)) for key, value in given["vars"].items())))
        source += ["--var-file", path]
    code, plan = minijob.run("plan", "--exit-code", *source, data=data, expected=(DONE, WOULD_CHANGE))
    would = code == WOULD_CHANGE
    items = plan[0]["items"]
    if given["name"] and [item["name"] for item in items] != [given["name"]]:
        names = ", ".join(item["name"] for item in items)
        minijob.fail(
            "the file describes %s, not %s" % (names or "no job", given["name"]), "correct or remove `name`", code=2
        )
    diff = None
    if module._diff:
        diff = minijob.run("plan", "--exit-code", *source, data=data, expected=(DONE, WOULD_CHANGE), as_text=True)[1]
        minijob.stdout = diff
    if module.check_mode or not (would or given["wait"]):
        minijob.succeed(would, [planned(item) for item in items], items, diff)
    follow = ["--timeout", "%ds" % given["timeout"]] if given["wait"] else ["--detach"]
    jobs = minijob.run("run", *(source + follow), data=data)[1]
    minijob.succeed(minijob.changed, [submitted(job) for job in jobs], jobs, diff)


def text_of(value):
    """Converts a variable's value to the string that is substituted in the job file."""
    return value if isinstance(value, type(u"")) else json.dumps(value)


def planned(item):
    """Summarizes the plan for one job."""
    if not item["changed"]:
        return "%s: nothing would change, version %d" % (item["name"], item["version"])
    if "present" not in item:
        return "%s: new" % item["name"]
    if item["present"] == item["version"]:
        return "%s: would start, version %d" % (item["name"], item["version"])
    return "%s: version %d -> %d" % (item["name"], item["present"], item["version"])


def submitted(job):
    """Summarizes the result of submitting one job."""
    what = "submitted" if job["changed"] else "nothing changed"
    outcome = "" if job["outcome"] == "submitted" else ", " + job["outcome"]
    return "%s: %s, version %d%s" % (job["name"], what, job["version"], outcome)


def enabled(minijob):
    """Starts a job that is stopped."""
    given, name = minijob.module.params, minijob.module.params["name"]
    job = minijob.status(name)
    changed = job["health"] == "stopped"
    if not minijob.module.check_mode:
        minijob.run("start", "--detach", name)
        changed = minijob.changed
        if given["wait"]:
            job = minijob.wait(name, "healthy", lambda job: job["health"] in ("healthy", "complete"))
    minijob.succeed(changed, ["%s: %s" % (name, "started" if changed else "already started")], [job])


def disabled(minijob):
    """Stops a job without deleting it."""
    given, name = minijob.module.params, minijob.module.params["name"]
    job = minijob.status(name)
    changed = job["health"] != "stopped"
    if not minijob.module.check_mode:
        minijob.run("stop", name)
        changed = minijob.changed
        if given["wait"]:
            job = minijob.wait(
                name, "stopped", lambda job: all(alloc["state"] in TERMINAL_STATES for alloc in job.get("allocs", []))
            )
    minijob.succeed(changed, ["%s: %s" % (name, "stopped" if changed else "already stopped")], [job])


def absent(minijob):
    """Stops and deletes a job."""
    given, name = minijob.module.params, minijob.module.params["name"]
    job = minijob.status(name, must_exist=False)
    changed = job is not None
    if changed and not minijob.module.check_mode:
        minijob.run("stop", "--purge", "--if-exists", name)
        if given["wait"]:
            minijob.wait(name, "deleted", lambda job: job is None, must_exist=False)
    minijob.succeed(changed, ["%s: %s" % (name, "deleted" if changed else "job not found")], [job] if job else [])


STATES = {"present": present, "enabled": enabled, "disabled": disabled, "absent": absent}


def main():
    module = AnsibleModule(
        argument_spec={
            "state": {"type": "str", "choices": ["present", "enabled", "disabled", "absent"], "default": "present"},
            "name": {"type": "str"},
            "src": {"type": "path"},
            "content": {"type": "str"},
            "vars": {"type": "dict", "default": {}},
            "namespace": {"type": "str"},
            "wait": {"type": "bool", "default": True},
            "timeout": {"type": "int", "default": 300},
            "context": {"type": "str"},
            "addr": {"type": "list", "elements": "str"},
            "token": {"type": "str", "no_log": True},
            # The path itself is not a secret.
            "token_file": {"type": "path", "no_log": False},
            "ca": {"type": "path"},
            "executable": {"type": "str", "default": "minijob"},
        },
        mutually_exclusive=[
            ("src", "content"),
            ("token", "token_file"),
            ("context", "addr"),
            ("context", "token"),
            ("context", "token_file"),
            ("context", "ca"),
        ],
        required_if=[
            ("state", "present", ("src", "content"), True),
            ("state", "enabled", ("name",)),
            ("state", "disabled", ("name",)),
            ("state", "absent", ("name",)),
        ],
        supports_check_mode=True,
    )
    if module.params["state"] != "present":
        for option in ("src", "content", "vars"):
            if module.params[option]:
                module.fail_json(msg="`%s` cannot be used with state=%s" % (option, module.params["state"]))
    STATES[module.params["state"]](Minijob(module))


if __name__ == "__main__":
    main()
