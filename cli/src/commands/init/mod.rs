//! `minijob init`: writes a job file for a Dockerfile, or the files of a recipe from `examples/recipes`.

mod application;

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use clap::builder::{PossibleValue, PossibleValuesParser};
use proto::error::Error;

use crate::exit::{Exit, Failure};
use crate::global::Global;
use crate::output::Out;

const EXAMPLES: &str = "\
Examples:
  minijob init --route shop.example.com  Write shop.yml for the Dockerfile here
  minijob init postgres-ha               Write the directory postgres-ha

The files are ordinary job files for you to edit and keep in version control.
The command prints the next steps, and never overwrites a file.
For your own program, `minijob run --generate -- COMMAND` prints a job file.";

struct Recipe {
    /// Also the name of the directory that `init` creates.
    name: &'static str,
    summary: &'static str,
    /// The name and the content of each file.
    files: &'static [(&'static str, &'static str)],
    /// Shell commands and comments.
    next_steps: &'static [&'static str],
}

/// Embeds files from the directory of a recipe.
macro_rules! files {
    ($recipe:literal: $($name:literal),+) => {
        &[$(($name, include_str!(concat!("../../../../examples/recipes/", $recipe, "/", $name)))),+]
    };
}

const RECIPES: &[Recipe] = &[
    Recipe {
        name: "postgres",
        summary: "One PostgreSQL server with continuous backups to S3",
        files: files!("postgres": "db.yml", "restore.yml", "pgbackrest.conf", "Dockerfile", "database.py"),
        next_steps: &[
            "# Set your bucket in postgres/pgbackrest.conf, and build the image on every node.",
            "for host in HOSTS; do ssh $host docker build -t localhost/postgres:17 - <postgres/Dockerfile; done",
            "minijob secret set --generate db-password db-backup-key",
            "minijob secret set s3-key-id s3-key",
            "minijob run postgres/db.yml",
            "# A restore needs the secret db-backup-key, so keep a copy outside the cluster.",
        ],
    },
    Recipe {
        name: "postgres-ha",
        summary: "Three PostgreSQL servers with failover and continuous backups to S3",
        files: files!("postgres-ha": "db.yml", "restore.yml", "pgbackrest.conf", "patroni.conf", "Dockerfile",
            "database.py", "dcs.py", "member.py"),
        next_steps: &[
            "# Set your bucket in postgres-ha/pgbackrest.conf, and build the image on every node.",
            "for host in HOSTS; do ssh $host docker build -t localhost/postgres-ha:17 - <postgres-ha/Dockerfile; done",
            "minijob secret set --generate db-password db-replication db-api db-etcd-key db-backup-key",
            "minijob secret set s3-key-id s3-key",
            "minijob run postgres-ha/db.yml",
            "# A restore needs the secret db-backup-key, so keep a copy outside the cluster.",
        ],
    },
    Recipe {
        name: "redis-ha",
        summary: "Three Redis servers with failover, which can lose the last writes",
        files: files!("redis-ha": "redis.yml", "member.sh"),
        next_steps: &["minijob secret set --generate redis-password", "minijob run redis-ha/redis.yml"],
    },
    Recipe {
        name: "wildcard-tls",
        summary: "A wildcard certificate for routes, which lego renews through your DNS provider",
        files: files!("wildcard-tls": "renew.yml"),
        next_steps: &[
            "# Set your domain and DNS provider in wildcard-tls/renew.yml, and install lego on the nodes.",
            "minijob token create wildcard-tls --role deployer --scope default | minijob secret set minijob-token",
            "minijob secret set dns-token",
            "minijob run wildcard-tls/renew.yml",
            "minijob trigger wildcard-tls --wait",
        ],
    },
];

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Recipe to write [default: a job for the Dockerfile in this directory]
    #[arg(value_parser = recipe_names())]
    recipe: Option<String>,
    /// Domain name under which the job is served
    #[arg(long, value_name = "HOST", conflicts_with = "recipe")]
    route: Option<String>,
}

fn recipe_names() -> PossibleValuesParser {
    PossibleValuesParser::new(
        RECIPES.iter().map(|recipe| PossibleValue::new(recipe.name).help(recipe.summary)),
    )
}

pub fn main(args: &Args, global: &Global) -> Result<Exit, Failure> {
    let (paths, next_steps) = match RECIPES.iter().find(|recipe| Some(recipe.name) == args.recipe.as_deref())
    {
        Some(recipe) => (
            write(recipe, Path::new(recipe.name))?,
            recipe.next_steps.iter().map(ToString::to_string).collect(),
        ),
        None => application::write(args.route.as_deref())?,
    };

    let document = serde_json::json!({ "files": paths, "next_steps": next_steps });
    Out::new(global).print(&document, |out| {
        for path in &paths {
            out.line(&format!("wrote {}", path.display()))?;
        }
        out.verbatim(&format!("\nNext steps:\n  {}", next_steps.join("\n  ")))
    })
}

/// Writes the files to a new directory, and returns their paths.
fn write(recipe: &Recipe, dir: &Path) -> Result<Vec<PathBuf>, Error> {
    let shown = dir.display();
    fs::create_dir(dir).map_err(|cause| match cause.kind() {
        ErrorKind::AlreadyExists => Error::refused(format!("{shown} already exists, so nothing was written"))
            .hint("rename it, or run the command in another directory"),
        _ => Error::refused(format!("cannot create the directory {shown}: {cause}")),
    })?;

    let mut paths = Vec::new();
    for (name, content) in recipe.files {
        let path = dir.join(name);
        fs::write(&path, content).map_err(|cause| {
            Error::refused(format!("cannot write {}: {cause}", path.display()))
                .hint(format!("remove the incomplete directory {shown}, and repeat the command"))
        })?;
        paths.push(path);
    }
    Ok(paths)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::files::{self, ReadOptions};

    #[test]
    fn every_recipe_writes_the_files_that_its_jobs_embed() {
        let parent = tempfile::tempdir().unwrap();
        for recipe in RECIPES {
            let mut paths = write(recipe, &parent.path().join(recipe.name)).unwrap();
            paths.retain(|path| path.extension().is_some_and(|extension| extension == "yml"));

            let loaded = files::load(&paths, &ReadOptions::default(), None).unwrap();
            assert!(!loaded.jobs.is_empty(), "{}", recipe.name);
        }
    }

    #[test]
    fn repeated_command_keeps_an_edited_file() {
        let parent = tempfile::tempdir().unwrap();
        let dir = parent.path().join("recipe");
        let edited = write(&RECIPES[0], &dir).unwrap().remove(0);
        fs::write(&edited, "edited").unwrap();

        assert!(write(&RECIPES[0], &dir).unwrap_err().message.contains("already exists"));
        assert_eq!(fs::read_to_string(edited).unwrap(), "edited");
    }
}
