galaxy_info:
  role_name: minijob
  author: The minijob authors
  description: Installs and upgrades minijob, and joins the host to a cluster
  license: Apache-2.0
  min_ansible_version: "2.14"
  platforms:
    - {name: Debian, versions: [bookworm]}
dependencies: []
