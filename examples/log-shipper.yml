# Forwards the output of all tasks on each node to a syslog server. See docs/guides/history.md.
name: log-shipper
namespace: infra
type: system
user: root
command: /usr/sbin/rsyslogd
args: [-n, -iNONE, -f, rsyslog.conf]
resources: {cpu: 50m, memory: 128MiB}
files:
  - to: rsyslog.conf
    content: |
      # The positions in the files are stored here, so a new allocation sends no line again.
      global(workDirectory="/var/spool/rsyslog" maxMessageSize="64k")
      module(load="imfile" mode="polling" pollingInterval="2")
      input(type="imfile" tag="minijob" addMetadata="on" ruleset="ship"
            file="/var/lib/minijob/agent/allocs/*/logs@*/*.std???.*[0-9]")
      template(name="line" type="string" string="<14>1 %timereported:::date-rfc3339% %hostname% %$.source% - - - %msg%\n")
      ruleset(name="ship") {
        set $.source = re_extract($!metadata!filename, "logs@(.*)[.][0-9]+", 0, 1, "-");
        action(type="omfwd" protocol="tcp" target="logs.example.com" port="514" template="line" action.resumeRetryCount="-1")
      }
