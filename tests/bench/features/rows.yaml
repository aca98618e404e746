# Rows of `wharf-bench features`. src/features/table.rs explains the keys, and run.sh has the functions.

- name: client
  near: [no input]
  rows:
    - {name: version, output: contains wharf, wharf: wharf --version, floors: {docker: docker --version}}

- name: plans
  near: [SERVICES=5, SERVICES=500]
  setup: write_services "$TASK"
  rows:
    - name: config
      output: has_matches $SERVICES 'image:'
      wharf: wharf config
      peers: {compose: docker compose config}
    - name: plan
      output: contains s$SERVICES
      wharf: wharf plan
      floors: {wharf config: wharf config}

- name: compose
  near: [SERVICES=1, SERVICES=5]
  far: [SERVICES=5]
  setup: write_services "$TASK"
  rows:
    - name: up
      once: true
      after: &all-run client compose ps -q | has_lines $SERVICES
      wharf: wharf compose up -d
      docker: docker compose up -d
    - {name: apply without a change, wharf: wharf apply --yes, docker: docker compose up -d}
    - {name: ps, output: has_lines $SERVICES, wharf: wharf compose ps -q, docker: docker compose ps -q}
    - {name: restart, after: *all-run, wharf: wharf compose restart, docker: docker compose restart}
    - name: stop
      once: true
      after: client compose ps -q | has_lines 0
      wharf: wharf compose stop
      docker: docker compose stop
    - {name: start, once: true, after: *all-run, wharf: wharf compose start, docker: docker compose start}
    - name: run
      output: is done
      wharf: wharf compose run --rm s1 echo done
      docker: docker compose run --rm s1 echo done
    - {name: down, once: true, wharf: wharf compose down, docker: docker compose down}

- name: deploy
  near: [SERVICES=5, SERVICES=100]
  far: [SERVICES=5]
  setup: |
    write_services "$TASK, deploy: {replicas: 0}"
    start_swarm
  rows:
    - name: plan
      before: &request |
        { echo "name: $NAME"; cat compose.yaml; } >named.yaml
        request=$(jq -n --rawfile text named.yaml '{compose: {text: $text}}')
      output: contains s$SERVICES
      wharf: wharf plan
      console: post plan file@named.yaml
      grpc: call ControlApi/PlanStack "$request"
    - name: apply
      once: true
      before: *request
      after: case $WAY in docker*) docker stack services -q $NAME ;; *) wharf get services --stack $NAME -o name ;; esac | has_lines $SERVICES
      wharf: wharf apply --yes --detach
      docker: docker stack deploy --detach --resolve-image never -c compose.yaml $NAME
      console: |
        fields=$(post plan file@named.yaml | grep -oE 'name="(version|fingerprint)" value="[^"]*' | sed 's/name="//; s/" value="/=/')
        post apply file@named.yaml $fields
      grpc: |
        call ControlApi/ApplyStack "{\"request_id\": \"$(head -c 16 /dev/urandom | base64)\", ${request#\{}"

- name: images
  near: [IMAGES=30]
  far: [IMAGES=30]
  setup: |
    mkdir root
    echo services: >compose.yaml
    for number in $(seq $IMAGES); do
      echo $number >root/number
      wharf image import root $REGISTRY/many$number:1
      echo "  s$number: {image: '$REGISTRY/many$number:1', $TASK, deploy: {replicas: 0}}" >>compose.yaml
    done
    wharf apply --yes --detach
  rows:
    - {name: apply without a change, wharf: wharf apply --yes}
    - {name: image ls, output: contains many$IMAGES, wharf: wharf image ls}
    - {name: images of the nodes, output: contains busybox, wharf: wharf image ls --nodes, console: page images}
    - {name: outdated, wharf: wharf outdated, console: page updates}

- name: streams
  near: [MB=1, MB=500]
  far: [MB=1, MB=50]
  setup: |
    write_box 'stop_signal: SIGKILL, command: [httpd, -f, -h, /data], ports: ["$PORT:80"], '"deploy: {$UNWATCHED}"
    for_each_way up
    for_each_way inside "dd if=/dev/zero of=/data/file bs=1000000 count=$MB; touch /data/empty"
    for_each_way inside "dd if=/dev/urandom of=/data/random bs=1000000 count=$MB iflag=fullblock"
    head -c ${MB}MB /dev/urandom >file
    sync
  background: &forward exec wharf port-forward $BOX 7000:80
  rows:
    - name: exec, output
      output: has_bytes ${MB}000000
      wharf: wharf exec $BOX dd if=/dev/zero bs=1000000 count=$MB
      docker: docker exec $BOX dd if=/dev/zero bs=1000000 count=$MB
    - name: exec, input
      output: is $MB+0
      wharf: wharf exec -i $BOX sh -c "dd of=/dev/null bs=1000000 iflag=fullblock 2>&1 | sed -n 's/ records in//p'" <file
      docker: docker exec -i $BOX sh -c "dd of=/dev/null bs=1000000 iflag=fullblock 2>&1 | sed -n 's/ records in//p'" <file
    - name: cp in
      after: inside 'stat -c %s /tmp/file && rm /tmp/file' | is ${MB}000000
      wharf: wharf cp file $BOX:/tmp/file
      docker: docker cp file $BOX:/tmp/file
    - name: cp out
      after: has_bytes ${MB}000000 <copy; rm copy
      wharf: wharf cp $BOX:/data/file copy
      docker: docker cp $BOX:/data/file copy
    # Over TCP, dockerd sends this direction with gzip, so the zeros of the previous row hardly use its line.
    - name: cp out, random data
      after: has_bytes ${MB}000000 <copy; rm copy
      wharf: wharf cp $BOX:/data/random copy
      docker: docker cp $BOX:/data/random copy
    - name: port-forward
      before: wait_for download 127.0.0.1:7000/empty
      output: has_bytes ${MB}000000
      wharf: download 127.0.0.1:7000/file
      peers: {a published port: download $PEER:$PORT/file}

- name: trees
  near: [FILES=10, FILES=5000]
  far: [FILES=1000]
  setup: |
    write_box "$TASK, deploy: {$UNWATCHED}"
    for_each_way up
    create_files tree
  rows:
    - name: cp in
      once: true
      after: inside 'find /tmp/tree -type f' | has_lines $FILES
      wharf: wharf cp tree $BOX:/tmp/tree
      docker: docker cp tree $BOX:/tmp/tree
    - name: cp out
      after: diff -r tree copy; rm -r copy
      wharf: wharf cp $BOX:/tmp/tree copy
      docker: docker cp $BOX:/tmp/tree copy

- name: tasks
  near: [CONNECTIONS=200]
  far: [CONNECTIONS=10]
  setup: |
    write_box 'stop_signal: SIGKILL, command: [httpd, -f, -h, /data], ports: ["$PORT:80"], '"deploy: {$UNWATCHED}"
    for_each_way up
    for_each_way inside 'echo hello >/data/index.html'
  background: *forward
  rows:
    - {name: exec, output: is done, wharf: wharf exec $BOX echo done, docker: docker exec $BOX echo done}
    - name: exec --image
      output: is hello
      wharf: wharf exec --image $IMAGE $BOX cat /proc/1/root/data/index.html
      peers:
        dockerd: docker run --rm --pid container:$BOX --network container:$BOX $IMAGE cat /proc/1/root/data/index.html
    - name: run --rm
      output: is done
      wharf: wharf run --rm $IMAGE echo done
      docker: docker run --rm $IMAGE echo done
    - name: new connections of port-forward
      before: wait_for download 127.0.0.1:7000
      output: has_lines $CONNECTIONS
      wharf: download "127.0.0.1:7000/?[1-$CONNECTIONS]"
      peers: {a published port: 'download "$PEER:$PORT/?[1-$CONNECTIONS]"'}
    - name: stats
      output: contains box
      wharf: wharf stats --no-stream $BOX
      docker: docker stats --no-stream $BOX

- name: logs
  near: [COUNT=1000, COUNT=300000]
  far: [COUNT=100000]
  setup: &talker |
    write_box "stop_signal: SIGKILL, deploy: {$UNWATCHED}, logging: {driver: local, options: {max-size: 1g}},
      command: [sh, -c, 'yes $(printf %099d 0) | head -n $((COUNT - 1)); echo finished; exec sleep 1h']"
  rows:
    - {name: write, once: true, wharf: write_log, docker: write_log}
    - name: read
      output: has_lines $COUNT
      wharf: wharf logs $BOX
      docker: docker logs $BOX
      console: page logs.txt?of=$STACK/box
    - name: --tail
      output: has_lines 10
      wharf: wharf logs --tail 10 $BOX
      docker: docker logs --tail 10 $BOX
    - name: --since
      before: since=$(date -u +%FT%T.%3NZ); inside 'echo late >/proc/1/fd/1'; sleep 0.1
      output: has_lines 1
      wharf: wharf logs --since $since $BOX
      docker: docker logs --since $since $BOX

# dockerd would need half a minute for these lines.
- name: long log
  near: [COUNT=2000000]
  setup: *talker
  rows:
    - name: read
      before: if [ $WAY = wharf ]; then write_log; fi
      once: true
      output: has_lines $COUNT
      wharf: wharf logs $BOX
      console: page logs.txt?of=$STACK/box
      floors:
        wharf exec: wharf exec $STACK/box dd if=/dev/zero bs=100000 count=$((COUNT / 1000)) | has_bytes ${COUNT}00

- name: search
  near: [COPIES=20 DRIVER=local, COPIES=20 DRIVER=json-file]
  # Each copy has 10 MB. The files stay uncompressed for grep.
  setup: |
    touch started
    line='method=GET path=/api/orders/recent status=200 duration=12ms client=192.0.2.17 agent=curl/8.5'
    write_box "$TASK, deploy: {$UNWATCHED},
      logging: {driver: $DRIVER, options: {max-size: 100m, max-file: '99', compress: 'false'}}"
    up
    inside "seq 100000 199999 | sed 's|\$| $line|' >/tmp/lines
      for copy in \$(seq $COPIES); do cat /tmp/lines; echo request 7f3a9c51; done >/proc/1/fd/1"
    until [[ $(wharf logs --tail 1 $BOX) = *7f3a9c51 ]]; do sleep 0.1; done
    find $CLUSTER/a?/ -newer started \( -name 'local.*.log' -o -name 'json.log*' \) >files
  rows:
    - name: logs --grep
      output: has_lines $COPIES
      wharf: wharf logs --grep 7f3a9c51 $BOX
      console: page "logs.txt?of=$STACK/box&search=7f3a9c51"
      peers: {grep: xargs grep --text --only-matching 7f3a9c51 <files}

- name: files
  near: [FILES=10, FILES=1700]
  far: [FILES=10, FILES=1700]
  setup: |
    create_files app
    write_box "$TASK, volumes: ['./app:/app:ro'], deploy: {$UNWATCHED}"
  rows:
    - name: first apply
      once: true
      after: &arrived if [ $WAY = wharf ]; then inside 'cat /app/0/000'; else cat ~/rsync/$ID/0/000; fi | cmp - app/0/000
      wharf: wharf apply --yes
      peers: &rsync
        rsync: rsync -a app/ rsync://$PEER/files/$ID
    - {name: apply without a change, wharf: wharf apply --yes, peers: *rsync}
    - name: apply with one changed file
      before: echo $RANDOM >>app/0/000
      after: *arrived
      wharf: wharf apply --yes
      peers: *rsync

- name: import
  near: [MB=1, MB=50]
  far: [MB=50]
  rows:
    - name: a tar archive
      before: head -c ${MB}MB /dev/urandom >file; tar -cf root.tar file
      wharf: wharf image import root.tar $REGISTRY/$NAME:1
      docker: docker import root.tar $REGISTRY/$NAME:1

- name: build
  near: [FILES=10, FILES=20000]
  far: [FILES=10]
  # Clients trust the time of a file only if it is some seconds old.
  setup: |
    for way in wharf docker dockerd; do
      create_files $way/app
      echo $way >$way/main
      printf 'FROM %s\nCOPY app /app\nCOPY main /\n' $IMAGE >$way/Dockerfile
    done
    sync
    [ $FILES -lt 1000 ] || sleep 3
  rows:
    - name: first
      once: true
      output: &built contains sha256
      wharf: &build client build -q -t $REGISTRY/$NAME:1 $WAY
      docker: *build
    - {name: nothing changed, output: *built, wharf: *build, docker: *build}
    - name: the last layer changed
      before: echo $RANDOM >>$WAY/main
      output: *built
      wharf: *build
      docker: *build

- name: upload
  near: [MB=1]
  far: [MB=50]
  setup: |
    for way in wharf docker dockerd; do
      mkdir $way
      printf 'FROM %s\nCOPY file /\n' $IMAGE >$way/Dockerfile
    done
  rows:
    - name: build with a new file
      before: head -c ${MB}MB /dev/urandom >$WAY/file
      output: *built
      wharf: *build
      docker: *build

- name: state
  near: [SERVICES=10, SERVICES=300]
  far: [SERVICES=300]
  # Each service has 10 tasks, which no node takes.
  setup: |
    write_services "$TASK, deploy: {replicas: 10, placement: {constraints: [node.labels.absent==yes]}}" \
      'networks: {default: {ipam: {config: [{subnet: 10.99.0.0/16}]}}}'
    wharf apply --yes --detach
    start_swarm
    docker stack deploy --detach --resolve-image never -c compose.yaml $STACK
    until [ "$(docker stack ps -q $STACK | wc -l)" = ${SERVICES}0 ]; do sleep 0.5; done
  rows:
    - name: tasks
      output: contains s$SERVICES\\.10
      wharf: wharf get tasks --stack $STACK
      docker: docker stack ps $STACK
      grpc: |
        call ControlApi/Get "{\"kind\": \"KIND_TASK\", \"stack\": \"$STACK\"}"
    - name: services
      output: contains s$SERVICES
      wharf: wharf get services --stack $STACK
      docker: docker stack services $STACK
      console: page stack?name=$STACK
      grpc: |
        call ControlApi/Get "{\"kind\": \"KIND_SERVICE\", \"stack\": \"$STACK\"}"
    - name: one service
      output: contains s1
      wharf: wharf describe service $STACK/s1
      docker: docker service ps ${STACK}_s1
      console: page service?name=$STACK/s1
    - {name: describe stack, output: contains s$SERVICES, wharf: wharf describe stack $STACK}
    - name: problems
      output: contains $STACK
      wharf: wharf status || [ $? = 1 ]
      console: page ''
      grpc: call ProblemApi/ListProblems {}
    - name: events
      output: contains $STACK
      wharf: wharf events --stack $STACK --since 1h
      grpc: |
        call ControlApi/Get "{\"kind\": \"KIND_EVENT\", \"stack\": \"$STACK\"}"
    - name: audit
      output: contains $STACK
      wharf: wharf audit --since 1h
      console: page audit

- name: on call
  near: [REPLICAS=1 REQUESTS=10, REPLICAS=30 REQUESTS=2000]
  far: [REPLICAS=30 REQUESTS=2000]
  setup: |
    write_box "stop_signal: SIGKILL, command: [sh, -c, 'echo hello | tee /data/index.html; exec httpd -f -h /data'],
      expose: [80], deploy: {replicas: $REPLICAS, $UNWATCHED},
      labels: {traefik.http.routers.$ID.rule: 'Host(\`$ID.test\`)', traefik.http.routers.$ID.entrypoints: web}"
    up
    wait_for download -H "Host: $ID.test" $NODE
    download -H "Host: $ID.test" "$NODE/?[1-$REQUESTS]" | has_matches $REQUESTS hello
  rows:
    - name: logs --grep
      output: has_lines $REPLICAS
      wharf: wharf logs --grep hello $BOX
      console: page "logs.txt?of=$STACK/box&search=hello"
    - name: stats --since
      # Nodes take a sample each minute, so a new service has none yet.
      before: wait_for wharf stats --since 1h --nodes a1
      output: contains a1
      wharf: wharf stats --since 1h --nodes
      console: page node?name=a1
    - name: proxy logs
      output: has_matches $REQUESTS $ID.test
      wharf: wharf proxy logs --tail $REQUESTS $STACK
    - name: doctor from one service to another
      wharf: wharf doctor $BOX box:80
      floors: {wharf exec wget: wharf exec $STACK/box wget -q -O - box}
    - name: plan --without-node
      output: contains a1
      wharf: wharf plan --without-node a1
      grpc: |
        call ControlApi/PlanNodeLoss '{"nodes": ["a1"]}'

- name: volumes
  near: [FILES=20000 KB=2, FILES=1 KB=500000]
  # The service is watched as usual, because restores and moves wait for it.
  setup: |
    wharf volume create $ID --node a1
    write_box "$TASK, volumes: ['$ID:/data']" "volumes: {$ID: {external: true}}"
    up
    ln -s $CLUSTER/a1/volumes/$ID/_data data
    create_files data/files
  rows: &copies-of-a-volume
    - name: snapshot
      once: true
      before: sync
      wharf: wharf volume snapshot $ID --name first
      peers: {cp -a: cp -a data/files first; sync}
    - name: second snapshot
      once: true
      before: sync
      wharf: wharf volume snapshot $ID --name second
      peers: {rsync --link-dest: rsync -a --link-dest=$PWD/first data/files/ second; sync}
    - name: restore
      once: true
      # A restore leaves the files alone that have not changed.
      before: if [ $WAY = wharf ]; then mv data/files deleted; fi; sync
      after: diff -r first data/files
      wharf: wharf volume restore $ID --snapshot first --yes
      peers: {cp -a: cp -a first third; sync}
    - name: move
      once: true
      before: sync
      after: diff -r first $CLUSTER/a2/volumes/$ID/_data/files
      wharf: wharf volume move $ID --to a2
      peers: {rsync: 'rsync -a first/ rsync://$PEER/files/$ID; sync'}

- name: unused volumes
  near: [FILES=20000 KB=2, FILES=1 KB=500000]
  # The same rows without the wait for a service. That runs only to give the volume its directory.
  setup: |
    wharf volume create $ID --node a1
    write_box "$TASK, volumes: ['$ID:/data'], deploy: {$UNWATCHED}" "volumes: {$ID: {external: true}}"
    up
    wharf down --yes $STACK
    ln -s $CLUSTER/a1/volumes/$ID/_data data
    create_files data/files
  rows: *copies-of-a-volume

- name: points
  near: [FILES=10 KB=2, FILES=200 KB=1000]
  far: [FILES=10 KB=2]
  # The stack of the floors takes the same steps without restore points.
  setup: |
    cp -a ~/rootfs root
    echo $ID >root/etc/version
    wharf image import root $REGISTRY/$ID:2
    wharf image pull --nodes $REGISTRY/$ID:2
    settings="$TASK, volumes: ['data:/data'], deploy: {$UNWATCHED}"
    write_box "$settings" 'volumes: {data: {}}'
    create_files files
    for stack in $STACK ${ID}floor; do
      wharf apply --yes -p $stack
      wharf cp files $stack/box:/data/files
    done
    BOX_IMAGE=$REGISTRY/$ID:2 write_box "$settings" 'volumes: {data: {}}'
    sync
  rows:
    - name: update with a restore point
      once: true
      after: inside 'rm -r /data/files; cat /etc/version' | is $ID
      wharf: wharf apply --yes
      floors:
        update and cp -a: wharf apply --yes --no-restore-point -p ${ID}floor; cp -a files point; sync
    - name: undo --with-data
      once: true
      after: inside 'find /data/files -type f' | has_lines $FILES
      wharf: wharf rollout undo $STACK --with-data --yes
      floors:
        undo and cp -a: wharf rollout undo ${ID}floor/box --yes --accept-loss --no-restore-point; cp -a point back; sync
