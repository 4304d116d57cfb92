//! A real SMTP server: Debian's exim4 with a dedicated configuration.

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
use crate::wait::{DEFAULT_TIMEOUT, until};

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

/// An SMTP server that requires authentication over TLS, accepts mail for any recipient and stores it. It is
/// killed on drop.
pub struct Smtp {
    dir: tempfile::TempDir,
    /// The STARTTLS port and the implicit TLS port.
    ports: [u16; 2],
    daemon: Option<Daemon>,
}

impl Smtp {
    /// Starts the server on free ports and waits until it responds.
    ///
    /// # Panics
    /// If exim4 is not installed or does not respond.
    #[must_use]
    pub fn start() -> Self {
        let dir = tempfile::Builder::new().prefix("minijob-smtp-").tempdir().expect("a directory");
        chown(dir.path(), Some(ID), Some(ID)).expect("the test runs as root");
        // Copy the binary, because the exim user may not have access to the repository.
        std::fs::copy(crate::paths::peer("exim4"), dir.path().join("exim4")).expect("writable");
        let free = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").expect("a free port"));
        let ports = free.map(|listener| listener.local_addr().expect("it is bound").port());
        make_certificates(dir.path());
        let mut smtp = Self { dir, ports, daemon: None };
        let file = smtp.dir.path().join("exim.conf");
        std::fs::write(&file, smtp.config()).expect("write the configuration");
        // exim forks for each connection and each mail, so it runs in a PID namespace, where all processes
        // die with the first one. `--pdeathsig` kills the outer process when this thread exits. That setting
        // is cleared by a change of user, so the outer process stays root.
        let mut command = Command::new("setpriv");
        command.args(["--pdeathsig", "KILL", "unshare", "--mount", "--pid", "--fork", "--kill-child"]);
        command.args(["sh", "-ec", START]).arg(smtp.dir.path()).arg(ID.to_string());
        smtp.daemon = Some(Daemon::spawn(command));
        until(DEFAULT_TIMEOUT, "the SMTP server answers", || {
            let logs = || smtp.daemon.as_ref().map(Daemon::logs).unwrap_or_default();
            smtp.greeting().map_err(|error| format!("{error}; {}", logs()))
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

    /// Returns the port for implicit TLS.
    #[must_use]
    pub const fn tls(&self) -> u16 {
        self.ports[1]
    }

    /// Returns the path of the CA certificate that signed the server certificate for `localhost` and
    /// `127.0.0.1`.
    #[must_use]
    pub fn ca_file(&self) -> PathBuf {
        self.dir.path().join("ca.pem")
    }

    /// Returns the user name that the server accepts.
    #[must_use]
    pub const fn user(&self) -> &'static str {
        "minijob@example.org"
    }

    /// Returns the password of that user.
    #[must_use]
    pub const fn password(&self) -> &'static str {
        "correct horse"
    }

    /// Returns the delivered mails in order. Each mail appears once, and its `Envelope-to` header lists all
    /// recipients.
    #[must_use]
    pub fn mails(&self) -> Vec<String> {
        let files = std::fs::read_dir(self.dir.path().join("mail/new")).into_iter().flatten().flatten();
        let mut files: Vec<PathBuf> = files.map(|file| file.path()).collect();
        // File names start with the delivery time: seconds, then microseconds without leading zeros.
        files.sort_by_key(|file| {
            let name = file.file_name().unwrap_or_default().to_string_lossy().into_owned();
            name.split(['.', 'M', 'P']).filter_map(|part| part.parse().ok()).collect::<Vec<u64>>()
        });
        let read = |file: &PathBuf| {
            String::from_utf8_lossy(&std::fs::read(file).expect("read the mail")).into_owned()
        };
        files.iter().map(read).collect()
    }

    /// Waits until a delivered mail matches the predicate, and returns the first match.
    ///
    /// # Panics
    /// On timeout. The message lists all delivered mails.
    pub fn wait_for(&self, description: &str, predicate: impl Fn(&str) -> bool) -> String {
        wait_for(description, || self.mails(), |mail| predicate(mail))
    }
}

impl Drop for Smtp {
    fn drop(&mut self) {
        if let Some(daemon) = self.daemon.take() {
            daemon.kill(Signal::SIGKILL);
        }
    }
}

/// Writes a CA certificate, and the server's certificate and key, to `dir`.
fn make_certificates(dir: &Path) {
    let (ca_key, key) = (KeyPair::generate().expect("a key"), KeyPair::generate().expect("a key"));
    let mut ca = CertificateParams::default();
    ca.distinguished_name.push(DnType::CommonName, "CA of a test");
    ca.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let ca_pem = ca.self_signed(&ca_key).expect("a certificate").pem();
    let names = ["localhost", "127.0.0.1"].map(str::to_owned);
    let cert = CertificateParams::new(names).expect("names of a server");
    let cert = cert.signed_by(&key, &Issuer::new(ca, ca_key)).expect("a certificate");
    for (name, text) in [("ca.pem", ca_pem), ("cert.pem", cert.pem()), ("key.pem", key.serialize_pem())] {
        std::fs::write(dir.join(name), text).expect("write the PEM file");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Sends a mail with curl and returns whether the server accepted it.
    fn send(smtp: &Smtp, url: &str, login: &str, more: &[&str]) -> bool {
        let mail = smtp.dir.path().join("sent");
        std::fs::write(&mail, "Subject: hello\r\n\r\nthere\r\n").expect("write the mail");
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
        until(DEFAULT_TIMEOUT, "both mails are delivered", || {
            if smtp.mails().len() == 2 { Ok(()) } else { Err(String::new()) }
        });
    }
}
