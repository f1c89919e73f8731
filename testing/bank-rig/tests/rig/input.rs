//! Tests of the CSV reader: malformed input is refused with the reason; variants in notation are accepted.

use std::path::Path;

use bank_transfer::input::{MAX_ROWS, read, read_file};
use reference_bank::Cents;
use reference_bank::transfer::Transfer;

const GOOD: &str = "from,to,amount,key\nnorth-000001,south-000002,12.50,k1\nsouth-000002,south-000003,1,k2\n";

fn refused(text: impl AsRef<[u8]>) -> String {
    read(text.as_ref(), "book.csv").unwrap_err().to_string()
}

/// The error for a file with this third row.
fn refused_row(row: &str) -> String {
    refused(format!(
        "from,to,amount,key\nnorth-000001,south-000002,12.50,k1\n{row}\n"
    ))
}

#[test]
fn rows_keep_their_line_number() {
    let transfers = read(GOOD.as_bytes(), "book.csv").unwrap();
    let expected = Transfer {
        row: 3,
        from: "south-000002".parse().unwrap(),
        to: "south-000003".parse().unwrap(),
        amount: Cents::new(100).unwrap(),
        key: "k2".to_owned(),
    };
    assert_eq!((transfers.len(), &transfers[1]), (2, &expected));
}

#[test]
fn spaces_quotes_windows_line_ends_and_a_byte_order_mark_do_not_matter() {
    let expected = read(GOOD.as_bytes(), "").unwrap();
    let quoted = GOOD
        .replace("north-000001", "\"north-000001\"")
        .replace("k1", "\"k1\"");
    let windows = GOOD.replace('\n', "\r\n");
    let written_elsewhere = [
        quoted.clone(),
        windows.clone(),
        quoted.replace('\n', "\r\n"),
        GOOD.replace(',', " , "),
        format!("\u{feff}{windows}"),
        GOOD.trim_end().to_owned(),
    ];
    for text in written_elsewhere {
        assert_eq!(read(text.as_bytes(), "").unwrap(), expected, "{text:?}");
    }
}

/// The transfers of a file, without row numbers.
fn transfers(file: impl AsRef<[u8]>) -> Vec<String> {
    let file = file.as_ref();
    let transfers = read(file, "").unwrap_or_else(|error| panic!("{}: {error}", file.escape_ascii()));
    let text = |transfer: &Transfer| {
        let Transfer {
            from,
            to,
            amount,
            key,
            ..
        } = transfer;
        format!("{from} {to} {amount} {key}")
    };
    transfers.iter().map(text).collect()
}

fn utf16(text: &str, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
    text.encode_utf16().flat_map(bytes).collect()
}

/// The same two transfers in the notations of spreadsheets, other systems and people.
#[test]
fn other_encodings_separators_headers_and_numbers_do_not_matter() {
    const CLEAN: &str =
        "from,to,amount,key\nnorth-000001,south-000002,1234.50,k1\nsouth-000002,south-000003,80.00,k2\n";
    let expected = [
        "north-000001 south-000002 1234.50 k1",
        "south-000002 south-000003 80.00 k2",
    ];
    assert_eq!(transfers(CLEAN), expected);

    let tabs = CLEAN.replace(',', "\t").replace('\n', "\r\n");
    let marked = format!("\u{feff}{tabs}");
    let encodings = [
        utf16(&marked, u16::to_le_bytes),
        utf16(&marked, u16::to_be_bytes),
        // Windows code page 1252, outside the values of a transfer: a title, and an ignored column.
        b"\xdcberweisungen\nfrom;to;amount;key;note\n\
          north-000001;south-000002;1 234,50;k1;M\xfcller\nsouth-000002;south-000003;80,00;k2;\n"
            .to_vec(),
    ];
    for file in encodings {
        assert_eq!(transfers(&file), expected, "{}", file.escape_ascii());
    }

    let semicolons = CLEAN.replace(',', ";");
    let files = [
        tabs.clone(),
        CLEAN.replace(',', "|"),
        semicolons
            .replace("1234.50", "1.234,50")
            .replace("80.00", "80,00"),
        semicolons
            .replace("1234.50", "1\u{202f}234,5")
            .replace("80.00", "80"),
        CLEAN.replace("1234.50", "\"1,234.50\""),
        CLEAN.replace("1234.50", " \"1234,50\" "),
        CLEAN.replace('\n', "\r"),
        CLEAN.replacen('\n', "\r\n", 1),
        CLEAN.replacen("from,to,amount,key", "FROM, \"To\" ,Amount,KEY", 1),
        // Additional and reordered columns, and empty values omitted at the end.
        "key,note,to,amount,from,by\nk1,\"rent, May\",south-000002,1234.50,north-000001,me\n\
         k2,,south-000003,80.00,south-000002\n"
            .to_owned(),
        "from,to,amount,key,note\nnorth-000001,south-000002,1234.50,k1,\"May:\n1 \"\"large\"\" room\"\n\
         south-000002,south-000003,80.00,k2\n"
            .to_owned(),
        CLEAN.replace('\n', ",\n"),
        // Text above and below the table.
        format!("Transfers of Monday\n\n{CLEAN}"),
        format!("sep=;\r\n{semicolons}"),
        format!("{CLEAN},,,\n,,,\n"),
        format!("{semicolons}\"\";\"\";\"\";\"\"\n ; ; ; \n;\n\n"),
    ];
    for file in files {
        assert_eq!(transfers(&file), expected, "{file:?}");
    }
}

#[test]
fn an_encoding_without_a_byte_order_mark_is_not_guessed() {
    let files = [
        utf16(GOOD, u16::to_le_bytes),
        utf16(GOOD, u16::to_be_bytes),
        // Windows code page 1252, with a no-break space between thousands.
        b"from;to;amount;key\nnorth-000001;south-000002;1\xa0234,50;k1\n".to_vec(),
    ];
    for file in files {
        let error = refused(&file);
        assert!(error.contains("save the file as \"CSV UTF-8\""), "{error}");
    }
}

#[test]
fn a_transfer_above_the_header_is_not_skipped() {
    let error = refused(format!("north-000009,south-000002,5,k0\n{GOOD}"));
    assert!(
        error.contains("row 1: found \"north-000009,south-000002,5,k0\", but the columns have to be"),
        "{error}"
    );
    let title_and_wrong_name = refused(format!("Transfers\n{}", GOOD.replacen("amount", "sum", 1)));
    assert!(
        title_and_wrong_name.contains("row 2: found \"from,to,sum,key\""),
        "{title_and_wrong_name}"
    );
    let twice = refused(GOOD.replacen("key", "key,amount", 1));
    assert!(twice.contains("name each once"), "{twice}");
}

#[test]
fn a_workbook_is_refused() {
    for start in [b"PK\x03\x04\x14\0".as_slice(), b"\xd0\xcf\x11\xe0\xa1\xb1"] {
        let error = refused(start);
        assert!(
            error.contains("book.csv is a workbook") && error.ends_with("as CSV"),
            "{error}"
        );
    }
}

#[test]
fn blank_lines_are_skipped_and_counted() {
    for line_end in ["\n", "\r\n", " \t\n"] {
        let text = GOOD.replace(
            "south-000002,south",
            &format!("{line_end}{line_end}south-000002,south"),
        );
        let rows: Vec<u64> = read(text.as_bytes(), "")
            .unwrap()
            .iter()
            .map(|transfer| transfer.row)
            .collect();
        assert_eq!(rows, [2, 5], "{line_end:?}");
    }
}

#[test]
fn a_bad_row_is_named_with_file_row_column_and_value() {
    let cases = [
        ("north-000001,south-000002,12.50", "has 3 columns"),
        ("north-000001,south-000002,12.50,k2,more", "has 5 columns"),
        ("nonsense", "has 1 column,"),
        (
            "north-1,south-000002,1,k2",
            "column from: \"north-1\" is not an account",
        ),
        (
            "north-000001,west-000002,1,k2",
            "column to: \"west-000002\" names no bank",
        ),
        (",south-000002,1,k2", "column from: \"\" is not an account"),
        (
            "south-000002,south-000002,1,k2",
            "column to: \"south-000002\" is also the account",
        ),
        (
            "north-000001,south-000002,-1,k2",
            "column amount: \"-1\" is negative",
        ),
        (
            "north-000001,south-000002,0.00,k2",
            "column amount: \"0.00\" is zero",
        ),
        (
            "north-000001,south-000002,99999999999999999999,k2",
            "column amount: \"99999999999999999999\" is too large",
        ),
        (
            "north-000001,south-000002,0.001,k2",
            "column amount: \"0.001\" has more than two decimal places",
        ),
        (
            "north-000001,south-000002,$1.50,k2",
            "column amount: \"$1.50\" is not an amount; write it like 12, 12.5 or 12.50, without a currency",
        ),
        (
            "north-000001,south-000002,1.234,k2",
            "column amount: \"1.234\" has a separator that may mark thousands or decimals; write two decimal places",
        ),
        (
            "north-000001,south-000002,1.23457E+11,k2",
            "column amount: \"1.23457E+11\" may be rounded; format the column as a number",
        ),
        (
            "north-000001,south-000002,12,50,k2",
            "has 5 columns, but the header has 4; a value with a separator in it, such as a decimal comma, needs quotes",
        ),
        (
            "north-000001,south-000002,,k2",
            "column amount: \"\" is not an amount",
        ),
        ("north-000001,south-000002,1,", "column key: \"\" is not a key"),
        (
            "north-000001,south-000002,1,a b",
            "column key: \"a b\" is not a key",
        ),
        (
            "north-000001,south-000002,1,k1",
            "column key: \"k1\" duplicates the key of row 2",
        ),
    ];
    for (row, says) in cases {
        let error = refused_row(row);
        assert!(
            error.contains("book.csv has 1 bad row; nothing was started"),
            "{error}"
        );
        assert!(error.contains(&format!("row 3: {says}")), "{row}: {error}");
    }
    let long_key = refused_row(&format!("north-000001,south-000002,1,{}", "k".repeat(65)));
    assert!(
        long_key.contains(&format!("column key: \"{}…\"", "k".repeat(60))),
        "{long_key}"
    );
}

#[test]
fn invalid_utf8_is_reported_by_row() {
    let mut bytes = GOOD.as_bytes().to_vec();
    bytes.extend(b"north-000001,south-000002,\xff\xfe,k3\n");
    let error = refused(&bytes);
    assert!(
        error.contains("row 4: column amount") && error.contains("is not UTF-8; save the file as"),
        "{error}"
    );
}

#[test]
fn every_bad_row_is_named_up_to_twenty() {
    let mut text = GOOD.to_owned();
    for _ in 0..23 {
        text.push_str("north-000001,south-000002,0,k9\n");
    }
    let error = refused(&text);
    assert!(
        error.contains("has 23 bad rows") && error.ends_with("and 3 more"),
        "{error}"
    );
    assert_eq!(error.matches("is zero").count(), 20);
}

#[test]
fn a_file_without_header_or_rows_is_refused() {
    assert!(refused("").contains("book.csv has no transfers"));
    assert!(refused("\n").contains("row 1: found \"\""));
    assert!(refused("from,to,amount,key\n").contains("book.csv has no transfers"));
    assert!(refused("from,to,amount,key\n,,,\n").contains("book.csv has no transfers"));
    let no_header = refused("north-000001,south-000002,12.50,k1\n");
    assert!(
        no_header.contains("row 1: found \"north-000001,south-000002,12.50,k1\""),
        "{no_header}"
    );
    let other_columns = refused("from,to,amount\n");
    assert!(
        other_columns.contains("have to be from,to,amount,key"),
        "{other_columns}"
    );
}

#[test]
fn an_unclosed_quote_is_reported_at_the_row_that_opens_it() {
    let error = refused(GOOD.replace("k1", "\"k1"));
    assert!(
        error.ends_with("has 1 bad row; nothing was started\n  row 2: has a quote that is never closed"),
        "{error}"
    );
    // The next quote, in an ignored column, closes the open one. The transfers between the two quotes must
    // not be lost.
    let noted = "from,to,amount,key,note\nnorth-000001,south-000002,1,k1,\"6\nnorth-000003,south-000002,1,k2,\n\
                 north-000005,south-000002,1,k3,6\"\n";
    assert!(refused(noted).ends_with("row 2: has a quote that is never closed"));
}

#[test]
fn a_bad_row_that_stray_quotes_join_to_another_is_not_dropped() {
    let error = refused(
        "from,to,amount,key,note\nnorth-000001,south-000002,1,k1,6\" pipe\nnorth-3,south-000002,1,k2,8\" pipe\n",
    );
    assert!(
        error.ends_with("row 2: has a quote that is never closed"),
        "{error}"
    );
}

#[test]
fn an_overlong_line_is_refused() {
    let error = refused(format!("{GOOD}{}", "x".repeat(70_000)));
    assert!(
        error.contains("book.csv, row 4: the line is longer than 65536 bytes"),
        "{error}"
    );
    let long = refused(format!("{GOOD}{}\n", "x".repeat(60_000)));
    assert!(long.contains("row 4: has 1 column,"), "{long}");
}

#[test]
fn too_many_rows_are_refused() {
    let mut text = "from,to,amount,key\n".to_owned();
    for row in 0..=MAX_ROWS {
        text.push_str(&format!("north-000001,south-000002,1,{row}\n"));
    }
    let error = refused(&text);
    assert!(
        error.contains("row 1000002: more than 1000000 transfers"),
        "{error}"
    );
}

#[test]
fn a_missing_file_and_a_folder_are_named() {
    for path in ["no/such/book.csv", "src"] {
        let error = read_file(Path::new(path)).unwrap_err().to_string();
        assert!(
            error.contains(&format!("cannot read the input file {path}")),
            "{error}"
        );
    }
}
