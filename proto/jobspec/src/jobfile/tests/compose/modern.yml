name: blog
services:
  blog:
    image: ghost:5
    restart: unless-stopped
    environment:
      url: ${BLOG_URL:-http://localhost}
    healthcheck:
      test: ["CMD", "curl", "-f", "http://localhost:2368"]
networks:
  default: {}
