web:
  build: .
  links:
    - redis
  ports:
    - "5000:5000"
redis:
  image: redis
