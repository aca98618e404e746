//! PostgreSQL under load, while its machines lose their power or their network. `WHARF_POWER_CUTS` is the number of faults.

use super::{LEASE, Trial, find_index};
use std::time::{Duration, Instant};

/// Records `start NODE HIGHEST COUNT` and `ok NODE ID SECONDS`.
const DATABASE: &str = r#"
name: shop
services:
  db:
    image: IMAGE
    command:
      - sh
      - -ec
      - |
        if [ ! -e /data/db ]; then
          rm -rf /data/new
          initdb --username=shop --auth=trust --no-locale --encoding=UTF8 --no-sync /data/new
          echo "CREATE TABLE orders (id bigint PRIMARY KEY)" | postgres --single -D /data/new postgres
          mv /data/new /data/db
        fi
        rm -f /data/db/postmaster.pid
        postgres -D /data/db -h '' -k /tmp &
        sql() { psql -h /tmp -U shop -d postgres -qAt -F ' ' -c "$$1"; }
        until found=$$(sql 'SELECT coalesce(max(id), 0), count(*) FROM orders'); do sleep 0.2; done
        echo start $$NODE $$found >>/witness/log
        n=$${found% *}
        [ $$n = $${found#* } ]
        while :; do
          n=$$((n + 1))
          sql "INSERT INTO orders VALUES ($$n)"
          echo ok $$NODE $$n $$(date +%s) >>/witness/log
          sleep 0.1
        done
    user: nobody
    stop_grace_period: 1s
    environment: {NODE: '{{.Node.Hostname}}'}
    volumes: ['data:/data', 'WITNESS:/witness']
volumes:
  data: SETTINGS
"#;

#[test]
fn a_database_returns_after_a_power_cut_with_a_prefix_of_its_orders() {
    let cuts: u64 = std::env::var("WHARF_POWER_CUTS").ok().and_then(|count| count.parse().ok()).unwrap_or(1);
    let mut trial = Trial::start(3, &[]);
    let image = trial.cluster.import_server("database");
    trial.apply(DATABASE, &image, "{x-wharf-standby: {max_loss: 1m}}");
    for cut in 0..cuts {
        trial.wait_for_writes(|_| true);
        let (writer, standby) = trial.wait_for_copy();
        // The fault comes at any moment of a round.
        std::thread::sleep(Duration::from_millis(fastrand::u64(..2500)));
        let (is_partition, start) = (cut % 3 == 1, Instant::now());
        if is_partition {
            trial.cluster.agent_host(find_index(&writer)).disconnect();
        } else {
            trial.cluster.cut_power(find_index(&writer));
        }
        // Each third time, the standby also loses its power while it takes over.
        if cut % 3 == 2 {
            let count =
                |action: &str| trial.cluster.events().iter().filter(|event| event.action == action).count();
            wharf_tests::wait_for("the takeover begins", super::TIMEOUT, || {
                (count("failing over") > count("failed over")).then_some(())
            });
            trial.cluster.cut_power(find_index(&standby));
            trial.cluster.restore_power(find_index(&standby));
        }
        trial.wait_for_writes(|node| node == standby);
        let (outage, (reported, snapshot)) = (start.elapsed(), trial.read_failover());
        let lost = trial.check_witness().pop().unwrap().unwrap_or(0);
        eprintln!(
            "fault {cut}: the standby writes after {outage:.1?}; {lost} s are lost, and {reported} s were reported"
        );
        // The times of the witness are whole seconds, and signs of life are up to a second apart.
        assert!(lost <= reported + 2 + if is_partition { LEASE.as_secs() } else { 0 });
        if is_partition {
            trial.cluster.agent_host(find_index(&writer)).reconnect();
        } else {
            trial.cluster.restore_power(find_index(&writer));
        }
        assert!(trial.wait_for_snapshot(&writer, &snapshot).join("db/PG_VERSION").exists());
    }
    trial.wait_for_copy();
    trial.check_witness();
}
