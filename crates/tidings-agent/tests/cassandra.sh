#!/usr/bin/env bash
# Runs real Cassandra nodes on loopback, for tests and experiments. Needs Java 17, Maven, and 400 MB of memory per node.
#
#   cassandra.sh DIR start K    starts node K at 127.0.0.K:7000, and waits until it has joined. Node 1 is the seed
#   cassandra.sh DIR tool K …   runs nodetool against node K
#
# Node K has its log in DIR/K/log, and its process ID in DIR/K/pid. The environment variable YAML adds lines to cassandra.yaml,
# and OPTIONS adds options for the JVM.
set -euo pipefail
cluster_dir=$(mkdir -p "$1" && cd "$1" && pwd)
subcommand=$2
node_number=$3
shift 3
node_dir=$cluster_dir/$node_number

if [ ! -d "$cluster_dir/lib" ]; then
    cat >"$cluster_dir/pom.xml" <<END
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>local</groupId><artifactId>nodes</artifactId><version>1</version><packaging>pom</packaging>
  <dependencies><dependency>
    <groupId>org.apache.cassandra</groupId><artifactId>cassandra-all</artifactId><version>5.0.8</version>
  </dependency></dependencies>
</project>
END
    mvn -q -f "$cluster_dir/pom.xml" dependency:copy-dependencies -DoutputDirectory="$cluster_dir/lib"
fi

jvm_options=(-XX:+UseSerialGC -XX:TieredStopAtLevel=1 -XX:-UsePerfData -Djdk.attach.allowAttachSelf=true)
# Give Cassandra access to the same JDK internals as its own start script does.
for package in java.base/jdk.internal.misc java.management.rmi/com.sun.jmx.remote.internal.rmi java.rmi/sun.rmi.registry \
    java.rmi/sun.rmi.server java.sql/java.sql java.base/java.lang.ref jdk.unsupported/sun.misc; do
    jvm_options+=(--add-exports "$package=ALL-UNNAMED")
done
for package in java.base/java.lang.module java.base/jdk.internal.loader java.base/jdk.internal.ref java.base/jdk.internal.reflect \
    java.base/jdk.internal.math java.base/jdk.internal.module java.base/jdk.internal.util.jar java.base/sun.nio.ch java.base/java.io \
    java.base/java.lang.reflect java.base/java.lang java.base/java.util java.base/java.nio jdk.management/com.sun.management.internal; do
    jvm_options+=(--add-opens "$package=ALL-UNNAMED")
done

if [ "$subcommand" = tool ]; then
    exec java "${jvm_options[@]}" -Xmx64m -cp "$cluster_dir/lib/*" org.apache.cassandra.tools.NodeTool -p $((7190 + node_number)) "$@"
fi

mkdir -p "$node_dir/tmp"
cat >"$node_dir/cassandra.yaml" <<END
cluster_name: Test Cluster
num_tokens: 4
partitioner: org.apache.cassandra.dht.Murmur3Partitioner
endpoint_snitch: SimpleSnitch
seed_provider: [{class_name: org.apache.cassandra.locator.SimpleSeedProvider, parameters: [{seeds: "127.0.0.1:7000"}]}]
listen_address: 127.0.0.$node_number
rpc_address: 127.0.0.$node_number
commitlog_sync: periodic
commitlog_sync_period: 10000ms
data_file_directories: [$node_dir/data]
commitlog_directory: $node_dir/commitlog
saved_caches_directory: $node_dir/saved_caches
hints_directory: $node_dir/hints
cdc_raw_directory: $node_dir/cdc_raw
${YAML:-}
END
cat >"$node_dir/logback.xml" <<END
<configuration>
  <appender name="out" class="ch.qos.logback.core.ConsoleAppender">
    <encoder><pattern>%d{HH:mm:ss.SSS} %-5level %logger{0} %msg%n</pattern></encoder>
  </appender>
  <root level="INFO"><appender-ref ref="out"/></root>
</configuration>
END
# The ring delay is how long nodes wait for gossip before they join or leave.
# shellcheck disable=SC2086 # each word is an option
setsid java "${jvm_options[@]}" -Xms64m -Xmx160m -Xss512k -Djava.io.tmpdir="$node_dir/tmp" -Djna.tmpdir="$node_dir/tmp" \
    -Dcassandra-foreground=yes -Dcassandra.config="file://$node_dir/cassandra.yaml" -Dcassandra.storagedir="$node_dir" \
    -Dcassandra.logdir="$node_dir" -Dlogback.configurationFile="$node_dir/logback.xml" -Dcassandra.jmx.local.port=$((7190 + node_number)) \
    -Dcassandra.ring_delay_ms=2000 -Dcassandra.gossip_quarantine_delay_ms=60000 -Dcassandra.skip_wait_for_gossip_to_settle=0 \
    ${OPTIONS:-} -cp "$cluster_dir/lib/*" org.apache.cassandra.service.CassandraDaemon >"$node_dir/log" 2>&1 </dev/null &
echo $! >"$node_dir/pid"
for _ in $(seq 900); do
    if grep -q 'Startup complete' "$node_dir/log"; then exit 0; fi
    if ! kill -0 "$(cat "$node_dir/pid")" 2>/dev/null; then break; fi
    sleep 0.1
done
tail -n 20 "$node_dir/log" >&2
exit 1
