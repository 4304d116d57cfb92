# The configuration directory of `minijob up`. It cannot be changed.
minijob_etc: /etc/minijob
# A server counts as caught up if it lags by fewer Raft log entries than this. A busy cluster rarely reaches 0.
minijob_lag_max: 1000
