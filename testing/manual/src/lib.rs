//! Tests of the manual: its programs compile, and its links lead somewhere.
