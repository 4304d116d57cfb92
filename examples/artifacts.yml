# A program that is installed on no node. Each node downloads it before the start.
#
#   mkdir -p /tmp/downloads && cd /tmp/downloads
#   printf '#!/bin/sh\necho hello; exec sleep 1000\n' > hello
#   python3 -m http.server 8000 --bind 127.0.0.1 &
#   minijob run examples/artifacts.yml      # from the repository
#   minijob logs downloaded
name: downloaded
command: ./hello
artifacts:
  - url: http://127.0.0.1:8000/hello
    # The output of `sha256sum hello`.
    sha256: d0ea873d84ceb983f8951af199f8c541fbe5060f1b2a660aef8528509e67f584
