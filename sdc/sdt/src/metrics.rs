//! Metrics for Prometheus. They are read from the server for each scrape.

use prometheus::{Encoder, IntCounter, IntCounterVec, IntGauge, Opts, Registry, TextEncoder};

use crate::server::Server;

pub(crate) fn text(server: &Server) -> anyhow::Result<Vec<u8>> {
    let (counters, controllers, (commands, bytes), sessions, revision, hosts) = {
        let state = server.lock();
        let hosts: Vec<_> = state.hosts.iter().map(|(host, reports)| (*host, reports.metrics().clone())).collect();
        (
            state.core.counters(),
            state.core.controller_count(),
            state.core.load(),
            state.volumes.len(),
            state.map.revision(),
            hosts,
        )
    };
    let registry = Registry::new();
    for (name, help, value) in [
        ("ashlar_sdt_controllers", "I/O controllers of hosts", controllers as u64),
        ("ashlar_sdt_sessions", "Volumes that are open for a host", sessions as u64),
        ("ashlar_sdt_commands", "I/O commands in progress", commands as u64),
        ("ashlar_sdt_buffer_bytes", "Memory reserved for the data of commands", bytes as u64),
        ("ashlar_sdt_map_revision", "Revision of the cluster map", revision.0),
    ] {
        let gauge = IntGauge::new(name, help)?;
        gauge.set(value.try_into()?);
        registry.register(Box::new(gauge))?;
    }
    for (name, help, value) in [
        ("ashlar_sdt_take_overs_total", "Sessions that began to serve", counters.take_overs),
        ("ashlar_sdt_path_errors_total", "Commands that hosts were told to send again", counters.path_errors),
        (
            "ashlar_sdt_protocol_errors_total",
            "Connections closed for a violation of the protocol",
            counters.protocol_errors,
        ),
        ("ashlar_sdt_refusals_total", "Refused connections and failed authentications", counters.refusals),
    ] {
        let counter = IntCounter::new(name, help)?;
        counter.inc_by(value);
        registry.register(Box::new(counter))?;
    }
    for (index, (name, help)) in [
        ("ashlar_sdt_io_total", "Reads and writes started"),
        ("ashlar_sdt_io_bytes_total", "Bytes of the reads and writes started"),
        ("ashlar_sdt_io_microseconds_total", "Time that the successful reads and writes took"),
    ]
    .into_iter()
    .enumerate()
    {
        let family = IntCounterVec::new(Opts::new(name, help), &["host", "volume", "operation"])?;
        for (host, metrics) in &hosts {
            for (volume, (reads, writes)) in metrics.io() {
                for (operation, count) in [("read", reads), ("write", writes)] {
                    let counter = family.with_label_values(&[&host.to_string(), &volume.to_string(), operation]);
                    counter.inc_by([count.requests, count.bytes, count.time_us][index]);
                }
            }
        }
        registry.register(Box::new(family))?;
    }
    let mut text = Vec::new();
    TextEncoder::new().encode(&registry.gather(), &mut text)?;
    Ok(text)
}
