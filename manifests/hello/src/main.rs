//! The hello app as a program of its own, for the tests' `hello:dev` image.

fn main() -> std::process::ExitCode {
    hello::main(std::env::args_os().skip(1))
}
