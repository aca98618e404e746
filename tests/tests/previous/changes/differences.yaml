# The intended differences between the released programs and the present ones. Each one breaks somebody's script, so it also belongs in
# CHANGELOG.md. After a release, move them into script.yaml. An example:
#
# - step: a pipeline pushes under the same tag, and applies
#   reason: only images from outside of the cluster's registry are kept for the sake of their data
#   client: present       # or released; leave it out if the difference occurs with both
#   expect:               # as in script.yaml; a fact of a task or a volume holds until a later step changes it
#     replaced: shop/db.1 shop/web.1
#     shop/db.1: {image: v2}
- step: an apply after down
  reason: the stack continues its releases, and the released client takes an earlier, undone one for its own
  client: released
  expect: {exit: 1}
