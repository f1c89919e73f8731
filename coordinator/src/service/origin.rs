//! The host of a caller, for participants that register an unspecified address (`0.0.0.0`), and the metadata
//! of forwarded calls.

use tonic::Request;
use tonic::metadata::MetadataMap;
use unanimo_core::Address;

/// Metadata of a forwarded call. The receiver does not forward it again, so it cannot loop between two nodes
/// that each consider the other the leader.
pub(super) const FORWARDED: &str = "unanimo-forwarded";
/// Metadata of a forwarded call: the host of the caller.
pub(super) const ORIGIN: &str = "unanimo-origin";

/// The host of the caller, as other machines reach it. None if the transport or the forwarding node does not
/// provide it.
pub(super) fn origin<M>(request: &Request<M>, own: &Address) -> Option<String> {
    if request.metadata().contains_key(FORWARDED) {
        return Some(request.metadata().get(ORIGIN)?.to_str().ok()?.to_owned());
    }
    let ip = request.remote_addr()?.ip().to_canonical();
    // A loopback caller runs on this machine, so other machines reach it at this node's host.
    let is_here = ip.is_loopback() && !own.is_loopback() && !own.is_unspecified();
    Some(if is_here {
        own.host().to_owned()
    } else {
        ip.to_string()
    })
}

/// Sets the origin of a forwarded call, and removes any origin that the caller has set.
pub(super) fn set_origin(metadata: &mut MetadataMap, origin: Option<&str>) {
    metadata.remove(ORIGIN);
    if let Some(origin) = origin.and_then(|origin| origin.parse().ok()) {
        metadata.insert(ORIGIN, origin);
    }
}

#[cfg(test)]
mod tests {
    use tonic::transport::server::TcpConnectInfo;

    use super::*;

    fn from(peer: &str) -> Request<()> {
        let mut request = Request::new(());
        request.extensions_mut().insert(TcpConnectInfo {
            local_addr: None,
            remote_addr: Some(peer.parse().unwrap()),
        });
        request
    }

    #[test]
    fn the_origin_is_the_peer_or_the_host_of_this_node() {
        let (far, near) = ("node-1:7101".parse().unwrap(), "127.0.0.1:7101".parse().unwrap());
        for (peer, own, host) in [
            ("10.0.0.7:50000", &far, "10.0.0.7"),
            ("[::ffff:10.0.0.7]:50000", &far, "10.0.0.7"),
            ("[fd00::7]:50000", &far, "fd00::7"),
            ("127.0.0.1:50000", &far, "node-1"),
            ("127.0.0.1:50000", &near, "127.0.0.1"),
        ] {
            assert_eq!(origin(&from(peer), own).as_deref(), Some(host));
        }
        assert_eq!(origin(&Request::new(()), &far), None);
    }

    #[test]
    fn a_forwarded_call_has_the_origin_that_the_follower_names() {
        let own = "node-1:7101".parse().unwrap();
        let mut forwarded = from("10.0.0.2:50000");
        forwarded.metadata_mut().insert(FORWARDED, 2.into());
        assert_eq!(origin(&forwarded, &own), None);
        set_origin(forwarded.metadata_mut(), Some("10.0.0.7"));
        assert_eq!(origin(&forwarded, &own).as_deref(), Some("10.0.0.7"));
        set_origin(forwarded.metadata_mut(), None);
        assert_eq!(origin(&forwarded, &own), None);
    }
}
