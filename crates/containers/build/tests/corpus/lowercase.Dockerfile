from alpine as one
run echo hi
env a=1 b="two words" c=three\ words
copy --from=alpine /etc/hosts /h
from one
cmd echo $a
