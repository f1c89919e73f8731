//! Environment variables that sqlx reads, and the library's own connections do not.

use std::env::{current_exe, var};
use std::process::Command;

use unanimo_postgres::Driver as _;

use crate::adapter::Sqlx;

#[tokio::test]
async fn a_search_path_in_pgoptions_is_refused() {
    let spellings = [
        "-c search_path=other",
        "-c SEARCH_PATH=other",
        "--search-path=other",
    ];
    if var("PGOPTIONS").is_ok_and(|options| spellings.contains(&options.as_str())) {
        let config = "host=/nowhere user=a".parse().unwrap();
        let error = Sqlx::new(None)
            .unwrap()
            .connect(&config, false)
            .await
            .unwrap_err();
        assert!(error.to_string().contains("PGOPTIONS"), "{error}");
        return;
    }
    // Runs this test again in a child process, because the variable would affect the other tests.
    for options in spellings {
        let mut child = Command::new(current_exe().unwrap());
        let output = child
            .arg("a_search_path_in_pgoptions_is_refused")
            .env("PGOPTIONS", options)
            .output();
        let output = String::from_utf8(output.unwrap().stdout).unwrap();
        assert!(output.contains("ok. 1 passed"), "{options}: {output}");
    }
}
