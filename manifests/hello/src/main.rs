//! The hello app as a program of its own, for the `hello:dev` image.

fn main() -> std::process::ExitCode {
    hello::main()
}
