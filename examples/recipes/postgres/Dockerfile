# The official image, with pgBackRest for the backups and Python for database.py.
FROM postgres:17-trixie
RUN apt-get update \
 && apt-get install -y --no-install-recommends ca-certificates pgbackrest python3 \
 && rm -rf /var/lib/apt/lists/*
USER postgres
ENTRYPOINT []
