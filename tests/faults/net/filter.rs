//! The iptables rules that drop or delay a host's incoming packets. Every change replaces the whole rule set.

use std::collections::BTreeSet;
use std::fmt::Write as _;

use super::delay_queue::QUEUE;
use super::{Netns, address};

/// The faults that apply to a host's incoming packets.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Filter {
    /// The address indexes of the senders whose packets are dropped. Index 0 is the admin namespace, and
    /// hosts start at 1.
    pub blocked: BTreeSet<usize>,
    /// A TCP port whose packets are dropped. The host's outgoing connections are not affected.
    pub closed_port: Option<u16>,
    /// How many of every 1000 packets are dropped at random.
    pub loss_permille: u32,
    /// Whether incoming packets pass through the delay queue.
    pub is_slow: bool,
}

impl Filter {
    pub fn apply(&self, netns: &Netns) {
        netns.run("iptables-restore", &self.rules());
    }

    fn rules(&self) -> String {
        let mut rules =
            String::from("*filter\n:INPUT ACCEPT [0:0]\n:FORWARD ACCEPT [0:0]\n:OUTPUT ACCEPT [0:0]\n");
        for index in &self.blocked {
            writeln!(rules, "-A INPUT -s {} -j DROP", address(*index))
                .expect("writing to a String cannot fail");
        }
        if let Some(port) = self.closed_port {
            writeln!(rules, "-A INPUT -p tcp --dport {port} -j DROP")
                .expect("writing to a String cannot fail");
        }
        if self.loss_permille > 0 {
            let part = f64::from(self.loss_permille) / 1000.0;
            writeln!(rules, "-A INPUT -i eth0 -m statistic --mode random --probability {part} -j DROP")
                .expect("writing to a String cannot fail");
        }
        if self.is_slow {
            writeln!(rules, "-A INPUT -i eth0 -j NFQUEUE --queue-num {QUEUE} --queue-bypass")
                .expect("writing to a String cannot fail");
        }
        rules.push_str("COMMIT\n");
        rules
    }
}

#[test]
fn rules_match_the_configured_faults() {
    let healthy = Filter::default().rules();
    assert!(!healthy.contains("-A "), "{healthy}");
    let bad = Filter { blocked: [0, 2].into(), closed_port: None, loss_permille: 20, is_slow: true }.rules();
    let expected = "-A INPUT -s 10.79.0.1 -j DROP\n-A INPUT -s 10.79.0.3 -j DROP\n\
         -A INPUT -i eth0 -m statistic --mode random --probability 0.02 -j DROP\n\
         -A INPUT -i eth0 -j NFQUEUE --queue-num 1 --queue-bypass\nCOMMIT\n";
    assert!(bad.ends_with(expected), "{bad}");
}
