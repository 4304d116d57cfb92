//! Nests every recursive construct up to the size limit of its language, and exceeds each limit of the sandbox.
//!
//! A test thread has the same 2 MiB of stack as a daemon's threads, and an overflow aborts the test.

use jobspec::expr::{Expr, NodeAttributes};
use jobspec::notification::NotificationTemplate;
use jobspec::template::{self, LookupResults, TemplateContext};
use jobspec::validate::JOB_STORED_BYTES;
use jobspec::yaml::JOB_FILE_BYTES;

/// Expands `PREFIX§OPEN§MIDDLE§CLOSE§SUFFIX` to at most `bytes` by repeating `OPEN` and `CLOSE`.
fn nested(pattern: &str, bytes: usize) -> String {
    let parts: Vec<&str> = pattern.split('§').collect();
    let levels = (bytes - pattern.len()) / (parts[1].len() + parts[3].len());
    [parts[0], &parts[1].repeat(levels), parts[2], &parts[3].repeat(levels), parts[4]].concat()
}

#[test]
fn nested_yaml_is_rejected() {
    for pattern in ["§[§§]§", "§{a: §b§}§", "§{<<: §{}§}§", "§{? §a§}§", "§- §a§§", "§? §a§§", "§&a [§*a§]§"]
    {
        let text = nested(pattern, JOB_FILE_BYTES);
        assert!(jobspec::jobfile::parse("job.yml", &text).is_err(), "{pattern}");
        assert!(jobspec::alertfile::read("alerts.yml", &text).is_err(), "{pattern}");
    }
}

#[test]
fn nested_expressions_do_not_overflow_the_stack() {
    for pattern in [
        "§(§true§)§",
        "§[§1§]§ == []",
        "§{1:§1§}§ == {}",
        "§a{b:§1§}§",
        "§int(§1§)§ > 0",
        "§!§true§§",
        "§-§1§§ > 0",
        "§!(§true§)§",
        "§true?§true§:true§",
        "§true?true:§true§§",
        "§1+§1§§ > 0",
        "§1<§1§§",
        "§1 in §[]§§",
        "§true||§true§§",
        "meta§.a§§§",
        "[1]§[0]§§§",
        "''§.size()§§§",
        "[1]§.map(x,x)§§§",
        "§[1].all(x,§true§)§",
        "{1:1§+1§§§}[1] > 0",
        "(1§+1§§§).a",
    ] {
        let _ = Expr::parse(&nested(pattern, 1024)).map(|expr| expr.matches(&NodeAttributes::default()));
    }
}

#[test]
fn nested_templates_are_rejected() {
    let jinja = [
        "{{ §-§1§§ }}",
        "{{ §not §1§§ }}",
        "{{ §(§1§)§ }}",
        "{{ §[§1§]§ }}",
        "{{ §{1: §1§ }§ }}",
        "{{ §1+§1§§ }}",
        "{{ §1 if 1 else §1§§ }}",
        "{{ node§.a§§§ }}",
        "{{ node§[0]§§§ }}",
        "{{ 1§|abs§§§ }}",
        "{{ §range(§1§)§ }}",
        "{% set §(§a§,)§ = 1 %}",
        "§{% if 1 %}§§{% endif %}§",
        "{% if 1 %}§{% elif 1 %}§§§{% endif %}",
        "§{% for a in [1] %}§§{% endfor %}§",
        "§{% with %}§§{% endwith %}§",
        "§{% macro a() %}§§{% endmacro %}§",
        "§{% filter upper %}§§{% endfilter %}§",
    ];
    for pattern in jinja {
        let source = nested(pattern, JOB_STORED_BYTES);
        assert_eq!(
            template::check_all(&["valid", &source]).first().map(|error| error.0),
            Some(1),
            "{pattern}"
        );
        // The state machine calls this function, which runs in this process.
        assert!(template::secret_names(&source).is_empty());
    }
    let go = ["§{{if .job}}§§{{end}}§", "{{.job}}{{§(§1§)§}}", "{{if .job}}§{{else if .job}}§§§{{end}}"];
    for pattern in jinja.iter().chain(&go) {
        let error = NotificationTemplate(nested(pattern, JOB_STORED_BYTES)).check().expect_err(pattern);
        assert!(error.contains("limit"), "{pattern}: {error}");
    }
}

#[test]
fn total_count_of_a_job_is_limited() {
    let parse = |groups: usize| {
        let groups: String =
            (0..groups).map(|n| format!("g{n}: {{count: 10000, tasks: {{t: {{command: b}}}}}},")).collect();
        jobspec::jobfile::parse("job.yml", &format!("name: a\ngroups: {{{groups}}}"))
    };
    parse(5).expect("within the limit");
    assert!(parse(6).expect_err("too many").to_string().contains("60000 allocations in total"));
}

#[test]
fn exceeded_limit_is_named() {
    let deep = "{% set n = namespace(s=[]) %}{% for i in range(50000) %}{% set n.s = [n.s] %}{% endfor %}";
    let long = &format!("{{% for i in range(1000) %}}{}{{% endfor %}}", "x".repeat(5000));
    let doubled = "{% set a = [a, a] %}{% set b = [b, b] %}".repeat(60);
    let slow = &format!("{{% set a = 1 %}}{{% set b = 1 %}}{doubled}{{{{ a == b }}}}");
    for (source, limit) in [(deep, "stack"), (slow, "CPU time"), (long, "output")] {
        let sources = ["valid", source].map(|source| template::Input { source, ..Default::default() });
        let rendered = template::render_all(&sources, &TemplateContext::new(), &LookupResults::new());
        let (index, error) = rendered.expect_err(limit);
        assert!(index == 1 && error.message.contains(&format!("the {limit} limit")), "{limit}: {error}");
    }
    let large = format!("{{{{.job}}}}{{{{$a := .job}}}}{}", "{{$a := print $a $a}}".repeat(40));
    let error = NotificationTemplate(large).check().expect_err("memory");
    assert!(error.contains("the memory limit"), "{error}");
}
