"""Runs the file `command` in a terminal, and answers its questions. The argument selects one of the listed backups."""

import os
import pty
import re
import sys
import time

ANSWERS = {
    "the input is not shown": lambda: "minioadmin",
    "[y/N]": lambda: "y",
    "type `restore`": lambda: "restore",
    "Backup to restore": lambda: re.findall(r"\b([0-9a-f]{8})  \d{4}-", screen)[int(sys.argv[1])],
}
screen = ""


def read(terminal):
    global screen
    before = screen
    output = os.read(terminal, 65536)
    screen += output.decode(errors="replace")

    for question, answer in ANSWERS.items():
        if screen.count(question) > before.count(question):
            time.sleep(1)
            os.write(terminal, f"{answer()}\n".encode())
    return output


sys.exit(os.waitstatus_to_exitcode(pty.spawn(["bash", "-e", "command"], read)))
