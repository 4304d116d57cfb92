//! A real SMTP server: Debian's exim4 with a configuration of its own.

use std::io::{BufRead as _, BufReader};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::chown;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use nix::sys::signal::Signal;
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};

use super::wait_for;
use crate::daemon::Daemon;
use crate::wait::{SOON, until};

/// The user and group id of exim4 and of its mail.
const ID: u32 = 64025;

/// Starts exim4 from the directory `$0` as the user `$1`. Debian's build refuses to start without a user and group named `Debian-exim`, so both
/// are added in a private mount namespace.
const START: &str = r#"
{ echo "Debian-exim:x:$1:$1::/nonexistent:/bin/false"; cat /etc/passwd; } >"$0/passwd"
{ echo "Debian-exim:x:$1:"; cat /etc/group; } >"$0/group"
mount --bind "$0/passwd" /etc/passwd
mount --bind "$0/group" /etc/group
exec setpriv --reuid "$1" --regid "$1" --clear-groups --no-new-privs --pdeathsig KILL "$0/exim4" -bdf -C "$0/exim.conf"
"#;

/// A server that takes mail to anybody and keeps it, from who has logged in, which TLS must cover. Dropped, it ends.
pub struct Smtp {
    dir: tempfile::TempDir,
    /// For STARTTLS, and for TLS from the first byte.
    ports: [u16; 2],
    daemon: Option<Daemon>,
}

impl Smtp {
    /// Starts one on free ports and waits until it answers.
    ///
    /// # Panics
    /// When there is none, or it does not answer.
    #[must_use]
    pub fn start() -> Self {
        let dir = tempfile::Builder::new().prefix("minijob-smtp-").tempdir().expect("a directory");
        chown(dir.path(), Some(ID), Some(ID)).expect("the test runs as root");
        // A copy, because that user may be unable to reach the repository.
        std::fs::copy(crate::paths::peer("exim4"), dir.path().join("exim4")).expect("writable");
        let free = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").expect("a free port"));
        let ports = free.map(|listener| listener.local_addr().expect("it is bound").port());
        make_certificates(dir.path());
        let mut smtp = Self { dir, ports, daemon: None };
        let file = smtp.dir.path().join("exim.conf");
        std::fs::write(&file, smtp.config()).expect("ours");
        // It forks for each connection and each mail: all of them end with the first process of their own namespace. That one dies with
        // this thread, however that ends, which only holds for who never changes its user afterwards.
        let mut command = Command::new("setpriv");
        command.args(["--pdeathsig", "KILL", "unshare", "--mount", "--pid", "--fork", "--kill-child"]);
        command.args(["sh", "-ec", START]).arg(smtp.dir.path()).arg(ID.to_string());
        smtp.daemon = Some(Daemon::spawn(command));
        until(SOON, "the SMTP server answers", || {
            let said = || smtp.daemon.as_ref().map(Daemon::said).unwrap_or_default();
            smtp.greeting().map_err(|error| format!("{error}; {}", said()))
        });
        smtp
    }

    fn greeting(&self) -> std::io::Result<()> {
        let stream = TcpStream::connect(("127.0.0.1", self.starttls()))?;
        stream.set_read_timeout(Some(Duration::from_secs(2)))?;
        BufReader::new(stream).read_line(&mut String::new()).map(drop)
    }

    fn config(&self) -> String {
        let (dir, [starttls, tls]) = (self.dir.path().display(), self.ports);
        let (user, password) = (self.user(), self.password());
        format!(
            "primary_hostname = localhost
exim_path = {dir}/exim4
spool_directory = {dir}/spool
log_file_path = {dir}/%slog
pid_file_path = {dir}/pid
keep_environment =
disable_ipv6
local_interfaces = 127.0.0.1
daemon_smtp_ports = {starttls} : {tls}
tls_on_connect_ports = {tls}
tls_advertise_hosts = *
tls_certificate = {dir}/cert.pem
tls_privatekey = {dir}/key.pem
rfc1413_query_timeout = 0s
acl_smtp_rcpt = known
deliver_drop_privilege
begin acl
known:
  deny !authenticated = *
       message = 530 5.7.0 Authentication required
  accept
begin routers
all:
  driver = accept
  transport = keep
begin transports
keep:
  driver = appendfile
  directory = {dir}/mail
  maildir_format
  envelope_to_add
  batch_max = 1000
begin authenticators
plain:
  driver = plaintext
  public_name = PLAIN
  server_prompts = :
  server_condition = ${{if and{{{{eq{{$auth2}}{{{user}}}}}{{eq{{$auth3}}{{{password}}}}}}}}}
  server_advertise_condition = ${{if def:tls_in_cipher}}
login:
  driver = plaintext
  public_name = LOGIN
  server_prompts = <| Username: | Password:
  server_condition = ${{if and{{{{eq{{$auth1}}{{{user}}}}}{{eq{{$auth2}}{{{password}}}}}}}}}
  server_advertise_condition = ${{if def:tls_in_cipher}}
"
        )
    }

    /// Returns the port for STARTTLS.
    #[must_use]
    pub const fn starttls(&self) -> u16 {
        self.ports[0]
    }

    /// Returns the port for TLS from the first byte.
    #[must_use]
    pub const fn tls(&self) -> u16 {
        self.ports[1]
    }

    /// Returns the certificate of the CA that vouches for `localhost` and `127.0.0.1`.
    #[must_use]
    pub fn ca_file(&self) -> PathBuf {
        self.dir.path().join("ca.pem")
    }

    /// Returns who may log in.
    #[must_use]
    pub const fn user(&self) -> &'static str {
        "minijob@example.org"
    }

    /// Returns the password of that user.
    #[must_use]
    pub const fn password(&self) -> &'static str {
        "correct horse"
    }

    /// Returns the mails that were delivered, in order. Each is there once; its `Envelope-to` names all who get it.
    #[must_use]
    pub fn mails(&self) -> Vec<String> {
        let files = std::fs::read_dir(self.dir.path().join("mail/new")).into_iter().flatten().flatten();
        let mut files: Vec<PathBuf> = files.map(|file| file.path()).collect();
        // Their names begin with the time: seconds and, without leading zeros, microseconds.
        files.sort_by_key(|file| {
            let name = file.file_name().unwrap_or_default().to_string_lossy().into_owned();
            name.split(['.', 'M', 'P']).filter_map(|part| part.parse().ok()).collect::<Vec<u64>>()
        });
        let read = |file: &PathBuf| String::from_utf8_lossy(&std::fs::read(file).expect("ours")).into_owned();
        files.iter().map(read).collect()
    }

    /// Waits until such a mail is delivered, and returns the first.
    ///
    /// # Panics
    /// When none is in time: with all that were.
    pub fn wait_for(&self, what: &str, found: impl Fn(&str) -> bool) -> String {
        wait_for(what, || self.mails(), |mail| found(mail))
    }
}

impl Drop for Smtp {
    fn drop(&mut self) {
        if let Some(daemon) = self.daemon.take() {
            daemon.kill(Signal::SIGKILL);
        }
    }
}

/// Writes those of a CA and of the server.
fn make_certificates(dir: &Path) {
    let (ca_key, key) = (KeyPair::generate().expect("a key"), KeyPair::generate().expect("a key"));
    let mut ca = CertificateParams::default();
    ca.distinguished_name.push(DnType::CommonName, "CA of a test");
    ca.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let ca_pem = ca.self_signed(&ca_key).expect("a certificate").pem();
    let names = ["localhost", "127.0.0.1"].map(str::to_owned);
    let own = CertificateParams::new(names).expect("names of a server");
    let own = own.signed_by(&key, &Issuer::new(ca, ca_key)).expect("a certificate");
    for (name, text) in [("ca.pem", ca_pem), ("cert.pem", own.pem()), ("key.pem", key.serialize_pem())] {
        std::fs::write(dir.join(name), text).expect("ours");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Sends a mail with curl, and returns whether it was taken.
    fn send(smtp: &Smtp, url: &str, login: &str, more: &[&str]) -> bool {
        let mail = smtp.dir.path().join("sent");
        std::fs::write(&mail, "Subject: hello\r\n\r\nthere\r\n").expect("ours");
        let mut curl = Command::new("curl");
        curl.args(["-sS", "--mail-from", "a@x.org", "--mail-rcpt", "b@x.org", "--mail-rcpt", "c@y.org"]);
        curl.args([url, "--user", login]).args(more).arg("--cacert").arg(smtp.ca_file()).arg("-T").arg(mail);
        curl.status().expect("curl is there").success()
    }

    #[test]
    #[ignore = "needs root"]
    fn mail_needs_tls_and_a_login_as_root() {
        let smtp = Smtp::start();
        let login = format!("{}:{}", smtp.user(), smtp.password());
        let (starttls, tls) =
            (format!("smtp://localhost:{}", smtp.starttls()), format!("smtps://127.0.0.1:{}", smtp.tls()));
        assert!(send(&smtp, &starttls, &login, &["--ssl-reqd"]));
        assert!(send(&smtp, &tls, &login, &["--login-options", "AUTH=LOGIN"]));
        assert!(!send(&smtp, &tls, "minijob@example.org:wrong", &[]));
        assert!(!send(&smtp, &starttls, &login, &[]), "no login without TLS");
        smtp.wait_for("a mail", |mail| {
            mail.contains("Envelope-to: b@x.org,\n c@y.org\n") && mail.ends_with("\n\nthere\n")
        });
        until(SOON, "both are there", || if smtp.mails().len() == 2 { Ok(()) } else { Err(String::new()) });
    }
}
