//! Variables for traces of requests.

use crate::net::address::HostPort;

use super::{Reader, value};

const ADDRESS: &str = "RAFT_TRACING_ADDRESS";
const SAMPLES: &str = "RAFT_TRACING_SAMPLES_PER_MILLION";
const SERVICE_NAME: &str = "RAFT_TRACING_SERVICE_NAME";

const MILLION: u64 = 1_000_000;

/// The collector of traces, and the sampling rate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Traces {
    /// The collector (`RAFT_TRACING_ADDRESS`).
    pub(crate) address: HostPort,
    /// The sampling rate for requests without a trace context
    /// (`RAFT_TRACING_SAMPLES_PER_MILLION`).
    pub(crate) samples_per_million: u32,
    /// The service name in traces (`RAFT_TRACING_SERVICE_NAME`).
    pub(crate) service_name: String,
}

/// Reads the tracing settings. Returns `None` if no collector is set or a value is invalid.
pub(super) fn read(reader: &mut Reader) -> Option<Traces> {
    let expected = "host:port of a collector, such as localhost:4317";
    let address = reader.get(ADDRESS, |raw| value::advertise(raw).map_err(|_| expected.to_owned()));
    if reader.has_scheme(ADDRESS, "https") {
        reader.fault(ADDRESS, "a collector without TLS: traces are not sent over https");
    }
    let samples = reader.get(SAMPLES, |raw| value::integer(0..=MILLION, "requests", raw));
    let service_name = reader.get(SERVICE_NAME, value::service_name);
    if !reader.is_set(ADDRESS) {
        for name in [SAMPLES, SERVICE_NAME] {
            if reader.is_set(name) {
                reader.fault(
                    name,
                    format!("{ADDRESS} to be set too: without it, no traces are made"),
                );
            }
        }
    }
    Some(Traces {
        address: address?,
        samples_per_million: u32::try_from(samples?).expect("bounded by a million"),
        service_name: service_name?,
    })
}
