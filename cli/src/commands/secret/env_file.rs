//! `minijob secret import`: stores each variable of an environment file as a secret.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use jobspec::envfile;
use proto::api::secrets::SetSecrets;
use proto::error::{Error, io_message};
use proto::model::{DEFAULT_NAMESPACE, SecretRef};

use crate::api_client::Servers;
use crate::commands::run::FollowArgs;
use crate::exit::{Exit, Failure};
use crate::global::Global;
use crate::output::Stderr;

const EXAMPLES: &str = "\
Examples:
  minijob secret import .env
  sops decrypt prod.env | minijob secret import --namespace prod -

DB_PASSWORD becomes the secret db-password, which a job receives with
`secrets: [DB_PASSWORD]`. All values are set in one step, as by `secret set`.";

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// File with one NAME=VALUE on each line, or `-` for standard input
    file: PathBuf,
    #[command(flatten)]
    follow: FollowArgs,
}

pub(super) async fn main(servers: &Servers, args: &Args, global: &Global) -> Result<Exit, Failure> {
    let stderr = Stderr::new(global);
    let in_file =
        |error: Error| Error { message: format!("{}: {}", args.file.display(), error.message), ..error };
    let mut variables = read(&args.file).and_then(|text| parse(&text)).map_err(in_file)?;

    variables.retain(|name, value| {
        if value.is_empty() {
            stderr.notice(&format!("warning: {name} is skipped, because a secret cannot be empty"));
        }
        !value.is_empty()
    });
    let values = by_secret(&variables).map_err(in_file)?;

    let namespace = global.namespace().unwrap_or(DEFAULT_NAMESPACE).to_owned();
    let exit =
        super::set::store(servers, SetSecrets::from_bytes(namespace, &values, false), &args.follow, global)
            .await?;

    let entries: Vec<String> = variables.into_keys().map(job_file_entry).collect();
    stderr.notice(&format!("a job receives them with `secrets: [{}]`", entries.join(", ")));
    Ok(exit)
}

fn job_file_entry(variable: String) -> String {
    if variable.contains(char::is_uppercase) {
        return variable;
    }
    format!("{{name: {}, env: {variable}}}", SecretRef::normalize_name(&variable))
}

fn read(path: &Path) -> Result<String, Error> {
    use std::io::{Read as _, read_to_string, stdin};

    let limit = envfile::MAX_BYTES as u64 + 1;
    let text = if path == Path::new("-") {
        read_to_string(stdin().take(limit))
    } else {
        std::fs::File::open(path).and_then(|file| read_to_string(file.take(limit)))
    };

    let text = text.map_err(|cause| Error::invalid(io_message(&cause)))?;
    if text.len() > envfile::MAX_BYTES {
        return Err(Error::too_large(format!("the file exceeds {} bytes", envfile::MAX_BYTES)));
    }
    Ok(text)
}

/// Refuses a value on which the dialects of `.env` disagree, because nobody can see that a stored secret is wrong.
fn parse(text: &str) -> Result<BTreeMap<String, String>, Error> {
    let literal =
        BTreeMap::from_iter(envfile::parse(text).map_err(|error| Error::invalid(error.to_string()))?);
    let expanded = import::compose::read_env_file(text).map_err(Error::invalid)?;

    let ambiguous = literal.iter().filter(|(name, value)| expanded.get(*name) != Some(value));
    let names: Vec<&str> = ambiguous.map(|(name, _)| name.as_str()).collect();
    if names.is_empty() {
        return Ok(literal);
    }

    let message = format!("programs differ in how they read the `$`, `#` or `\\` in {}", names.join(", "));
    Err(Error::invalid(message).hint("write the final value in single quotes; no secret was set"))
}

fn by_secret(variables: &BTreeMap<String, String>) -> Result<BTreeMap<String, Vec<u8>>, Error> {
    let mut values = BTreeMap::new();
    for (variable, value) in variables {
        let name = SecretRef::normalize_name(variable);
        if values.insert(name.clone(), value.clone().into_bytes()).is_some() {
            let message = format!("{variable} and another variable would both be the secret `{name}`");
            return Err(Error::invalid(message).hint("rename one of them"));
        }
    }

    if values.is_empty() {
        return Err(Error::invalid("the file has no values").hint("write NAME=VALUE on each line"));
    }
    Ok(values)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unambiguous_values_are_imported() {
        for (line, value) in
            [("export A=a#b\r\n", "a#b"), ("A='pa$word #1' # note", "pa$word #1"), ("A=\"1\\n2\"", "1\n2")]
        {
            assert_eq!(parse(line).expect(line)["A"], value);
        }
        for line in ["A=sesame$word", "A=sesame # note", "B=sesame\nA=\"${B}\""] {
            let message = parse(line).expect_err(line).message;
            assert!(message.ends_with(" in A") && !message.contains("sesame"), "{message}");
        }
        assert!(by_secret(&parse("A_B=1\na_b=2").expect("valid")).is_err());
    }
}
