version: '2.4'
networks:
  front:
    driver: bridge
volumes:
  data: {}
