fn main() -> std::process::ExitCode {
    hafen::cli::main_with_commit(option_env!("HAFEN_COMMIT"))
}
