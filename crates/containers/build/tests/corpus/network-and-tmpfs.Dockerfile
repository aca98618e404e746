FROM busybox
ARG CACHE=/cache
RUN --network=none --mount=type=tmpfs,target=/scratch,size=64m echo offline > /scratch/x
RUN --network=host --mount=type=cache,target=${CACHE},id=c-${TARGETARCH:-any},uid=1000,gid=1000,mode=0700 id
RUN --security=sandbox ["/bin/true"]
MAINTAINER Somebody <some@body.example>
