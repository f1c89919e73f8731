# The first steps of CI. `just fix` changes sources, `just check` does not.

check:
    cargo fmt --all -- --check
    cargo clippy --all-targets -- -D warnings
    RUSTDOCFLAGS="-D warnings" cargo doc --no-deps
    ./test

fix:
    cargo fmt --all
    cargo clippy --all-targets --fix --allow-dirty
