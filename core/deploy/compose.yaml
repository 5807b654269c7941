# Three chronik nodes. From the top of the repository:
#   docker compose -f core/deploy/compose.yaml up --build
# With the image of core/deploy/package, tag it as `chronik` and pass --no-build instead.
# Clients on this machine: localhost:9092, localhost:9093, localhost:9094. Clients in the network of this file:
# chronik1:19092, chronik2:19092, chronik3:19092.
name: chronik

services:
  chronik1:
    image: chronik
    build:
      context: ../..
      dockerfile: core/deploy/Dockerfile
    hostname: chronik1
    # Docker's own profile forbids io_uring; without these two lines the shards run on epoll. "unconfined" allows everything;
    # a profile of your own that adds io_uring_setup, io_uring_enter and io_uring_register to Docker's default is tighter.
    security_opt:
      - seccomp=unconfined
    # The hard limits of an ordinary login, which a rootless engine cannot raise.
    ulimits:
      memlock: 8388608
      nofile: 524288
    environment:
      CHRONIK_NODE_ID: "1"
      CHRONIK_DATA_DIR: "/var/lib/chronik/data"
      CHRONIK_REPLICATION_FACTOR: "3"
      CHRONIK_MIN_INSYNC_REPLICAS: "2"
      CHRONIK_KAFKA: "0.0.0.0:19092"
      CHRONIK_ADVERTISE: "chronik1:19092"
      CHRONIK_LISTENERS: "EXTERNAL=0.0.0.0:9092,localhost:9092"
      CHRONIK_RAFT: "0.0.0.0:5001"
      CHRONIK_ADVERTISE_RAFT: "chronik1:5001"
      CHRONIK_ADMIN: "0.0.0.0:9644"
      CHRONIK_PEERS: "1=chronik1:19092,chronik1:5001;2=chronik2:19092,chronik2:5001;3=chronik3:19092,chronik3:5001"
    ports:
      - "127.0.0.1:9092:9092"
      - "127.0.0.1:9644:9644"
    volumes:
      - chronik1:/var/lib/chronik
    stop_grace_period: 60s
    restart: unless-stopped

  chronik2:
    image: chronik
    depends_on:
      - chronik1
    hostname: chronik2
    security_opt:
      - seccomp=unconfined
    ulimits:
      memlock: 8388608
      nofile: 524288
    environment:
      CHRONIK_NODE_ID: "2"
      CHRONIK_DATA_DIR: "/var/lib/chronik/data"
      CHRONIK_REPLICATION_FACTOR: "3"
      CHRONIK_MIN_INSYNC_REPLICAS: "2"
      CHRONIK_KAFKA: "0.0.0.0:19092"
      CHRONIK_ADVERTISE: "chronik2:19092"
      CHRONIK_LISTENERS: "EXTERNAL=0.0.0.0:9093,localhost:9093"
      CHRONIK_RAFT: "0.0.0.0:5001"
      CHRONIK_ADVERTISE_RAFT: "chronik2:5001"
      CHRONIK_ADMIN: "0.0.0.0:9644"
      CHRONIK_PEERS: "1=chronik1:19092,chronik1:5001;2=chronik2:19092,chronik2:5001;3=chronik3:19092,chronik3:5001"
    ports:
      - "127.0.0.1:9093:9093"
      - "127.0.0.1:9645:9644"
    volumes:
      - chronik2:/var/lib/chronik
    stop_grace_period: 60s
    restart: unless-stopped

  chronik3:
    image: chronik
    depends_on:
      - chronik1
    hostname: chronik3
    security_opt:
      - seccomp=unconfined
    ulimits:
      memlock: 8388608
      nofile: 524288
    environment:
      CHRONIK_NODE_ID: "3"
      CHRONIK_DATA_DIR: "/var/lib/chronik/data"
      CHRONIK_REPLICATION_FACTOR: "3"
      CHRONIK_MIN_INSYNC_REPLICAS: "2"
      CHRONIK_KAFKA: "0.0.0.0:19092"
      CHRONIK_ADVERTISE: "chronik3:19092"
      CHRONIK_LISTENERS: "EXTERNAL=0.0.0.0:9094,localhost:9094"
      CHRONIK_RAFT: "0.0.0.0:5001"
      CHRONIK_ADVERTISE_RAFT: "chronik3:5001"
      CHRONIK_ADMIN: "0.0.0.0:9644"
      CHRONIK_PEERS: "1=chronik1:19092,chronik1:5001;2=chronik2:19092,chronik2:5001;3=chronik3:19092,chronik3:5001"
    ports:
      - "127.0.0.1:9094:9094"
      - "127.0.0.1:9646:9644"
    volumes:
      - chronik3:/var/lib/chronik
    stop_grace_period: 60s
    restart: unless-stopped

volumes:
  chronik1:
  chronik2:
  chronik3:
