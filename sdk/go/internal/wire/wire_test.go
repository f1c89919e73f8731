package wire

import (
	"strings"
	"testing"
	"time"
)

// The vectors are the examples of docs/reference/interactive.md.
const example = "1;shop;019aa5e2-3c00-7000-8000-000000000007;1763712005000;4870;3030720049b4b79f"

func parseExample(t *testing.T, now time.Time) Context {
	t.Helper()
	parsed, err := ParseContext(example, now)
	if err != nil {
		t.Fatal(err)
	}
	return parsed
}

func TestContextPassesOnWithTheTimeThatRemains(t *testing.T) {
	now := time.Now()
	parsed := parseExample(t, now)
	if got := parsed.Header(now); got != example {
		t.Errorf("got %s", got)
	}
	for passed, want := range map[time.Duration]int64{time.Second: 3870, time.Minute: 0} {
		later, err := ParseContext(parsed.Header(now.Add(passed)), now)
		if err != nil || later.Remaining(now) != want {
			t.Errorf("after %v: %d ms remain, error %v", passed, later.Remaining(now), err)
		}
	}
}

func TestDamagedContextsAreRefused(t *testing.T) {
	for _, header := range []string{
		"",
		strings.Replace(example, "4870", "4871", 1),
		example + "," + example,
		tagged(ContextHeader, "1;sh'op;019aa5e2-3c00-7000-8000-000000000007;1;1"),
	} {
		if _, err := ParseContext(header, time.Now()); err == nil {
			t.Errorf("accepted %q", header)
		}
	}
}

func TestRefusalMatchesTheVector(t *testing.T) {
	got := parseExample(t, time.Now()).Refused("3.1", Failure{"wallet", "refused", "no funds", []byte(`"NoFunds"`)})
	if got != "3;shop;019aa5e2-3c00-7000-8000-000000000007;wallet;refused;refused;3.1;no%20funds;%22NoFunds%22;b0ecc8f9f41c02b8" {
		t.Errorf("got %s", got)
	}
}

func TestTextIsEncodedAndCutBetweenCharacters(t *testing.T) {
	if got := encode("a;b,c%\r\né"); got != "a%3Bb%2Cc%25%0D%0A%C3%A9" {
		t.Errorf("got %s", got)
	}
	if got := cut("a" + strings.Repeat("é", 200)); got != "a"+strings.Repeat("é", 191) {
		t.Errorf("got %q", got)
	}
}

func TestDepth(t *testing.T) {
	deepest := "1" + strings.Repeat(".1", 15)
	for call, want := range map[string]int{"3": 1, "3.1": 2, deepest: 16, deepest + ".1": 0, "": 0, "1.": 0, "4294967296": 0, "1;2": 0} {
		if got := Depth(call); got != want {
			t.Errorf("%q: got %d, want %d", call, got, want)
		}
	}
}
