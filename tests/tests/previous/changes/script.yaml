# Changes that users make, with what they do in the released version. The present version must do the same, except for differences.yaml.
#
# run      commands for Bash, with functions.sh. The first one that fails ends the step
# event    what the test does to the cluster before them
# says     text in the output of the released programs. A step that fails must have one, so that it fails for the right reason
# ask      command that only reads. It is repeated until its output is the expected `answer`
# expect   all that changes; everything else must stay as it was:
#            exit        exit code of `run`, if it is not 0
#            replaced    slots in which another task runs than the last one that ran there
#            STACK/SERVICE.SLOT   its node, or `waiting`; the image's version; $MODE; the project's page; and the data that it finds
#            volume NAME          its node
#          A slot or a volume that is gone is null, and so is a file.

- step: the first apply
  run: |
    wharf registry set $REGISTRY --default
    wharf proxy set --acme off
    echo 'correct horse battery' >../password
    mkdir ../repository html notes
    wharf backup --repository "$CLUSTER/repository" --password-file ../password --schedule @yearly
    push base:1 v1
    push web:latest v1
    push db:latest v1
    printf 'FROM %s\nVOLUME /data\n' $REGISTRY/base:1 | wharf build -t cache:1 -
    echo page1 >html/page
    echo seed >notes/rows
    wharf node cordon a2
    wharf apply --yes
  expect:
    shop/api.1: {node: a1, image: v1, mode: api1}
    shop/cache.1: {node: a1, image: v1, mode: cache1}
    shop/db.1: {node: a1, image: v1}
    shop/notes.1: {node: a1, image: v1, data: seed}
    shop/web.1: {node: a1, image: v1, mode: web1, page: page1}
    volume shop_data: {node: a1}
    volume shop_dir.notes: {node: a1}

- step: the upgrade, and an apply of the unchanged files
  event: upgrade
  run: wharf apply --yes
  says: Nothing changes

# Edits and images

- step: a variable of a service without data changes
  run: edit web1 web2; wharf apply --yes
  ask: print_order web
  expect:
    answer: start stop
    replaced: shop/web.1
    shop/web.1: {mode: web2}

- step: a read-only file of the project changes
  run: echo page2 >html/page; wharf apply --yes
  expect:
    replaced: shop/web.1
    shop/web.1: {page: page2}

- step: a pipeline pushes under the same tag, and applies
  run: push web:latest v2; push db:latest v2; wharf apply --yes
  expect:
    replaced: shop/db.1 shop/web.1
    shop/db.1: {image: v2}
    shop/web.1: {image: v2}

- step: the pipeline asks for the newest images
  run: wharf apply --yes --resolve-image always

- step: the services write their data
  run: |
    write db orders
    write notes notes
    write cache pages
    retry lists shop_cache_data-1 volume ls
  expect:
    shop/cache.1: {data: pages}
    shop/db.1: {data: orders}
    shop/notes.1: {data: notes}
    volume shop_cache_data-1: {node: a1}

- step: an update with start-first, after a write to the VOLUME of the image
  run: edit cache1 cache2; wharf apply --yes
  ask: print_order cache
  expect:
    answer: stop start
    replaced: shop/cache.1
    shop/cache.1: {mode: cache2}

- step: a command changes a service
  run: wharf update shop/web --env MODE=web3 --yes
  expect:
    replaced: shop/web.1
    shop/web.1: {mode: web3}

- step: the undo of a service
  run: wharf rollout undo shop/web
  expect:
    replaced: shop/web.1
    shop/web.1: {mode: web2}

- step: a restart
  run: wharf restart shop/db shop/cache shop/notes
  expect:
    replaced: shop/cache.1 shop/db.1 shop/notes.1

# Failures

- step: an image is missing
  run: edit cache:1 cache:2; wharf apply --yes
  says: cache:2
  expect: {exit: 1}

- step: a new version crashes
  run: edit cache:2 cache:1; edit api1 broken; wharf apply --yes
  says: rolled back
  expect:
    exit: 1
    replaced: shop/api.1

- step: the script undoes the failed apply
  run: wharf rollout undo shop/api

- step: the status after the failed apply
  run: wharf status shop

- step: a corrected version, and a change of a second service
  run: |
    edit broken} api2}
    edit web2 web4
    wharf apply --yes
    retry wharf status shop
  expect:
    replaced: shop/api.1 shop/web.1
    shop/api.1: {mode: api2}
    shop/web.1: {mode: web4}

- step: the undo of a stack
  run: |
    wharf rollout undo shop
    edit api2 api1
    edit web4 web2
  expect:
    replaced: shop/api.1 shop/web.1
    shop/api.1: {mode: api1}
    shop/web.1: {mode: web2}

# Snapshots and backups

- step: a snapshot and a backup
  run: |
    wharf volume snapshot shop_data --name saved
    write db more-orders
    wharf volume backup shop_data
    write db mistake
  expect:
    shop/db.1: {data: mistake}

- step: the snapshot is restored
  run: wharf volume restore shop_data --snapshot saved --yes
  expect:
    replaced: shop/db.1
    shop/db.1: {data: orders}

- step: the backup is restored
  run: wharf volume restore shop_data --backup latest --yes
  expect:
    replaced: shop/db.1
    shop/db.1: {data: more-orders}

- step: a volume in use is to be removed
  run: wharf volume rm shop_data --yes
  says: shop/db
  expect: {exit: 1}

# Replicas and nodes

- step: a second replica
  run: wharf node activate a2; wharf scale shop/web=2
  expect:
    shop/web.2: {node: a2, image: v2, mode: web2, page: page2}

- step: an apply after the scaling
  run: wharf apply --yes
  expect:
    shop/web.2: null

- step: no replica, and data that is copied by hand
  run: |
    wharf scale shop/db=0
    mkdir -p ../a2/volumes/shop_data
    cp -a ../a1/volumes/shop_data/_data ../a2/volumes/shop_data
    echo copied >../a2/volumes/shop_data/_data/rows
    retry lists 'a2 (other data)' volume ls
  expect:
    shop/db.1: null

- step: the copy is chosen
  run: wharf volume use shop_data --node a2
  says: --force
  expect: {exit: 1}

- step: the copy is chosen with force
  run: wharf volume use shop_data --node a2 --force; wharf scale shop/db=1
  expect:
    replaced: shop/db.1
    shop/db.1: {node: a2, image: v2, data: copied}
    volume shop_data: {node: a2}

- step: a volume moves
  run: wharf volume move shop_dir.notes --to a2
  expect:
    replaced: shop/notes.1
    shop/notes.1: {node: a2}
    volume shop_dir.notes: {node: a2}

- step: a node is lost
  event: lose a1
  run: retry wharf node down a1 --yes
  expect:
    replaced: shop/api.1 shop/web.1
    shop/api.1: {node: a2}
    shop/cache.1: {node: waiting, image: null, mode: null, data: null}
    shop/web.1: {node: a2}

- step: the node returns
  event: return a1
  expect:
    replaced: shop/cache.1
    shop/cache.1: {node: a1, image: v1, mode: cache2, data: pages}

- step: a drain
  run: wharf node drain a2
  expect:
    replaced: shop/api.1 shop/web.1
    shop/api.1: {node: a1}
    shop/db.1: {node: waiting, image: null, data: null}
    shop/notes.1: {node: waiting, image: null, data: null}
    shop/web.1: {node: a1}

- step: the end of the drain
  run: wharf node activate a2
  expect:
    replaced: shop/db.1 shop/notes.1
    shop/db.1: {node: a2, image: v2, data: copied}
    shop/notes.1: {node: a2, image: v1, data: notes}

# The loss of the controller

- step: a backup of the state
  run: wharf backup ../state.bak

- step: a new controller restores it
  event: replace the controller
  run: |
    wharf context add ../admin.json --name new --use
    wharf restore ../state.bak --yes
    wharf context set new --registry $REGISTRY
    retry wharf exec shop/db true
    retry wharf exec shop/cache true

- step: a backup in the restored cluster
  run: wharf volume backup shop_dir.notes
  says: --original-is-gone
  expect: {exit: 1}

- step: a backup after the end of its silence
  run: wharf restore --original-is-gone --yes; wharf volume backup shop_dir.notes

# Removals

- step: a service leaves the file
  run: sed -i '/^  api:/,/api1/d' compose.yaml; wharf apply --yes
  expect:
    shop/api.1: null

- step: down
  run: wharf down --yes
  expect:
    shop/cache.1: null
    shop/db.1: null
    shop/notes.1: null
    shop/web.1: null

- step: an apply after down
  run: edit '\[./html:/www:ro\]' '[./html:/www:ro, data:/data:ro]'; wharf apply --yes
  expect:
    replaced: shop/cache.1 shop/db.1 shop/notes.1 shop/web.1
    shop/cache.1: {node: a1, image: v1, mode: cache2, data: pages}
    shop/db.1: {node: a2, image: v2, data: copied}
    shop/notes.1: {node: a2, image: v1, data: notes}
    shop/web.1: {node: a2, image: v2, mode: web2, page: page2, data: copied}

- step: down with the volumes, and a new beginning
  run: |
    wharf down --volumes --yes
    wharf node cordon a2
    wharf apply --yes
  expect:
    replaced: shop/cache.1 shop/db.1 shop/notes.1 shop/web.1
    shop/cache.1: {data: null}
    shop/db.1: {node: a1, data: null}
    shop/notes.1: {node: a1, data: seed}
    shop/web.1: {node: a1, data: null}
    volume shop_cache_data-1: null
    volume shop_data: {node: a1}
    volume shop_dir.notes: {node: a1}
