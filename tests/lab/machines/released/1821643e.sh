. "$(dirname "$0")/lib.sh"

# The verbs that scripts use to ask about a project, and a volume that is named as PROJECT/VOLUME.
mkdir -p queue
cd queue
cat >compose.yaml <<'END'
services:
  worker: {image: 'kybern/busybox:1', command: sleep 9000, restart: always, stop_grace_period: 1s}
  web:
    image: 'kybern/busybox:1'
    command: [sh, -c, 'echo queued >/www/index.html; exec httpd -f -p 8080 -h /www']
    restart: always
    stop_grace_period: 1s
    ports: ['8061:8080']
    volumes: ['pages:/www']
volumes: {pages: {}}
END
kybern compose up --wait
kybern compose port web 8080 | grep -q ':8061$'
kybern compose images | grep -q kybern/busybox
timeout 60 sh -c 'until curl -s --noproxy "*" http://192.168.1.101:8061/ | grep -qx queued; do sleep 1; done'
expect queued kybern compose exec -T worker wget -qO- http://web:8080/
kybern volume export queue/pages $NS
expect queued cat $NS/index.html
