//! The entry point of the child process of [`crate::sandbox`].
//!
//! It runs before `main`, so every program that links this crate, including each test binary, can be its own child.

use crate::sandbox::{FUNCTION_VARIABLE, PANIC_EXIT_CODE, serve};
use crate::{notification, template};

// SAFETY: the C runtime calls each function in this section once, on the main thread, after libc is initialized.
#[allow(unsafe_code)]
#[cfg_attr(target_os = "linux", unsafe(link_section = ".init_array"))]
#[cfg_attr(target_os = "macos", unsafe(link_section = "__DATA,__mod_init_func,mod_init_funcs"))]
#[used]
static ENTRY_POINT: extern "C" fn() = enter;

#[allow(clippy::disallowed_methods, reason = "the child must not continue into `main`")]
extern "C" fn enter() {
    let Ok(function) = std::env::var(FUNCTION_VARIABLE) else { return };
    // A panic would abort here, which the parent would report as the memory limit.
    std::panic::set_hook(Box::new(|_| std::process::exit(PANIC_EXIT_CODE)));
    let served = match function.as_str() {
        template::CHECK => serve(|(): &(), source| template::check(source)),
        template::RENDER => serve(template::render_item),
        notification::CHECK => serve(|(): &(), template| notification::check(template)),
        notification::RENDER => serve(notification::render_item),
        _ => Err(std::io::ErrorKind::InvalidInput.into()),
    };
    std::process::exit(served.is_err().into());
}
