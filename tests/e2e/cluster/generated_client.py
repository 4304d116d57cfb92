"""Uses the package `minijob` that openapi-python-client has generated. The arguments are an address and a token."""

import importlib
import inspect
import pkgutil
import sys
import time

from minijob import AuthenticatedClient, models
from minijob.api import default

client = AuthenticatedClient(base_url=sys.argv[1], token=sys.argv[2])

JOBS = """
name: web
variables: {seconds: {default: "1"}}
command: /bin/sleep
args: ["${var.seconds}"]
---
name: broken
command: /no/such
"""


def operation(name):
    return importlib.import_module(f"{default.__name__}.{name}").sync_detailed


def call(name, /, *path, **parameters):
    response = operation(name)(*path, client=client, **parameters)
    assert response.status_code == 200, (name, response.content)
    return response.parsed


def wait_for(job, health):
    deadline = time.monotonic() + 60
    status = call("get_jobs_name", job)
    while status.health != health:
        assert time.monotonic() < deadline, status
        status = call("get_jobs_name", job, wait="1s", revision=status.revision)


body = models.PostJobsBody.from_dict({"job_file": JOBS, "variables": {"seconds": "1234"}})
assert [job.name for job in call("post_jobs", body=body).items] == ["web", "broken"]
wait_for("web", "healthy")
wait_for("broken", "failing")
assert "1234" in call("get_jobs_name_export", "web").job_file

# The client must decode the response of every read, also if it is an error.
successes = 0
for module in pkgutil.iter_modules(default.__path__):
    if module.name.startswith("get_"):
        read = operation(module.name)
        parameters = inspect.signature(read).parameters.values()
        path = ["broken" for parameter in parameters if parameter.kind != parameter.KEYWORD_ONLY]

        response = read(*path, client=client)
        assert response.parsed is not None, module.name
        successes += response.status_code == 200
assert successes >= 25, successes

assert call("delete_jobs_name", "web").changed
wait_for("web", "stopped")
