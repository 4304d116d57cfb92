"""Runs the file `command` in a terminal, and answers its questions. The argument is the backup to restore."""

import os
import pty
import sys
import time

ANSWERS = {
    "the input is not shown": lambda: "minioadmin",
    "[y/N]": lambda: "y",
    "type `restore`": lambda: "restore",
    "Backup to restore": lambda: sys.argv[1],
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
