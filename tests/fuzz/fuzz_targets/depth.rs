//! Fuzzes nesting and repetition, which mutation alone does not reach. The input has five parts, separated by `~`:
//! a prefix, a repeated opening, a middle, a repeated closing and a suffix. No parser may overflow its stack or hang.
#![no_main]

use jobspec::yaml::Inputs;
use libfuzzer_sys::fuzz_target;

const SEEDS: [&str; 9] = [
    "name: a\nargs: ~[~a~]~",
    "name: a\nenv: ~{<<: ~{}~}~",
    "services: {a: {image: '~${A:-~b~}~'}}",
    "~int(~1~)~ > 0",
    "~true ? ~true~ : false~",
    "meta.a~.all(x, y)~~~",
    "{{ ~-(~1~)~ }}",
    "~{% if 1 %}~~{% endif %}~",
    "~{{if .job}}~~{{end}}~",
];

fuzz_target!(init: fuzz::seed(|| SEEDS.map(|seed| seed.into()).into()), |input: &str| {
    let parts: Vec<&str> = input.splitn(5, '~').collect();
    let [prefix, open, middle, close, suffix] = parts[..] else { return };
    let nested = |bytes: usize| {
        let levels = bytes.saturating_sub(input.len()) / (open.len() + close.len()).max(1);
        [prefix, &open.repeat(levels), middle, &close.repeat(levels), suffix].concat()
    };
    let parse_all = || {
        let _ = jobspec::expr::Expr::parse(&nested(1024));
        let text = nested(64 << 10);
        let _ = jobspec::jobfile::parse("job.yml", &text);
        let _ = jobspec::alertfile::read("alerts.yml", &text);
        let _ = import::compose::convert("compose.yml", &text, &Inputs::default(), &Default::default());
        let _ = jobspec::template::secret_names(&text);
        let _ = jobspec::template::check_all(&[&text]);
        let _ = jobspec::notification::NotificationTemplate(text).check();
    };
    // A daemon's threads have this stack size.
    std::thread::scope(|scope| {
        std::thread::Builder::new().stack_size(2 << 20).spawn_scoped(scope, parse_all).expect("a thread");
    });
});
