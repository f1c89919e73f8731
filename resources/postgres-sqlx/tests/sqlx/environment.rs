//! Environment variables that sqlx reads, and the library's own connections do not.

use std::env::var;

use unanimo_harness::rerun_test;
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
    for options in spellings {
        rerun_test("a_search_path_in_pgoptions_is_refused", &[("PGOPTIONS", options)]).unwrap();
    }
}
