version: "3.8"

x-logging: &logging
  driver: json-file
  options: {max-size: 10m}

services:
  web:
    build: .
    ports:
      - "8080:80"
    environment:
      - DB=postgres://db/shop
    depends_on: [db]
    logging: *logging
    deploy:
      replicas: 3
      restart_policy: {condition: on-failure}
  db:
    image: postgres:16
    volumes:
      - data:/var/lib/postgresql/data

volumes:
  data:
