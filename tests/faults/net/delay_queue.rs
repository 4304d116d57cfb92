//! Delays every incoming packet. This uses an NFQUEUE instead of netem, because many kernels lack netem.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use nfq::{Message, Queue, Verdict};

use super::Netns;

/// The NFQUEUE number, which is the same in every namespace.
pub(super) const QUEUE: u16 = 1;

/// The maximum number of queued packets, sized for a fast sender and a long delay. Further packets are
/// dropped.
const MAX_QUEUED: u32 = 8192;

/// Delays the incoming packets of a namespace. Dropping it discards the queued packets, and later packets
/// pass without delay. The queue cannot be reopened while processes started in the meantime are alive,
/// because they inherit the `nfq` socket.
pub struct DelayQueue {
    should_stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl DelayQueue {
    /// Starts delaying every packet by `delay`.
    ///
    /// # Panics
    /// If the kernel lacks `nfnetlink_queue`.
    pub fn open(netns: &Netns, delay: Duration) -> Self {
        let should_stop = Arc::new(AtomicBool::new(false));
        let (netns, stop) = (netns.clone(), should_stop.clone());
        let (ready, is_ready) = std::sync::mpsc::channel();
        let thread = std::thread::spawn(move || {
            netns.enter_thread();
            let queue = open();
            ready.send(()).ok();
            delay_packets(queue, delay, &stop).expect("the queue works");
        });
        is_ready.recv().expect("cannot delay packets: the kernel lacks nfnetlink_queue");
        Self { should_stop, thread: Some(thread) }
    }
}

fn open() -> Queue {
    let mut queue = Queue::open().expect("a netlink socket");
    queue.bind(QUEUE).expect("a queue of packets");
    queue.set_queue_max_len(QUEUE, MAX_QUEUED).expect("a longer queue");
    // Copy only the headers, because the kernel keeps the packet.
    queue.set_copy_range(QUEUE, 128).expect("less to copy");
    queue.set_nonblocking(true);
    queue
}

fn delay_packets(mut queue: Queue, delay: Duration, should_stop: &AtomicBool) -> std::io::Result<()> {
    let mut waiting: VecDeque<(Instant, Message)> = VecDeque::new();
    while !should_stop.load(Ordering::Relaxed) {
        match queue.recv() {
            Ok(packet) => {
                waiting.push_back((Instant::now() + delay, packet));
                continue;
            }
            Err(error) if error.kind() == std::io::ErrorKind::WouldBlock => {}
            // The kernel dropped a packet that was queued when the rules changed.
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => continue,
            Err(error) => return Err(error),
        }
        while waiting.front().is_some_and(|(due, _)| *due <= Instant::now()) {
            let Some((_, mut packet)) = waiting.pop_front() else { break };
            packet.set_verdict(Verdict::Accept);
            match queue.verdict(packet) {
                Err(error) if error.kind() != std::io::ErrorKind::NotFound => return Err(error),
                _ => {}
            }
        }
        std::thread::sleep(Duration::from_millis(1));
    }
    Ok(())
}

impl Drop for DelayQueue {
    fn drop(&mut self) {
        self.should_stop.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            thread.join().ok();
        }
    }
}
