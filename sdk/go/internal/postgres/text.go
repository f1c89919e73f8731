package postgres

import (
	"errors"
	"regexp"
	"strings"
)

var (
	errEscape = errors.New("SQL cannot make its transaction writable, chain it, or end it among other statements: use BeginTx, Commit and Rollback")

	control   = regexp.MustCompile(`^(begin|start\s+transaction|commit|end|rollback|abort|prepare\s+transaction)\b`)
	savepoint = regexp.MustCompile(`^rollback\s+((work|transaction)\s+)?to\b`)
	writable  = regexp.MustCompile(`^((begin|start|set)\b[^;]*\bread\s+write|(re)?set\s+((session|local)\s+)?transaction_read_only|(commit|end|rollback|abort)\b[^;]*\band\s+chain)\b`)

	escapeString = regexp.MustCompile(`(?s)^e'([^'\\]|\\.|'')*'`)
	dollarQuote  = regexp.MustCompile(`^\$([\pL_][\pL\w]*)?\$`)
)

// CheckText refuses SQL, sent in one piece, that could write after it has left a read-only or a joined SQL transaction.
// The server has no way to refuse a ROLLBACK, but only a statement of the client can be one.
func CheckText(texts ...string) error {
	var statements []string
	for _, text := range texts {
		for statement := range strings.SplitSeq(blank(strings.ToLower(text)), ";") {
			if statement = strings.TrimSpace(statement); statement != "" {
				statements = append(statements, statement)
			}
		}
	}
	for _, statement := range statements {
		if writable.MatchString(statement) || len(statements) > 1 && control.MatchString(statement) && !savepoint.MatchString(statement) {
			return errEscape
		}
	}
	return nil
}

// blank replaces comments and quoted texts, in which a semicolon means nothing, by spaces.
func blank(text string) string {
	var result strings.Builder
	inWord := false
	for text != "" {
		if rest, ok := skipOpaque(text, inWord); ok {
			result.WriteByte(' ')
			text, inWord = rest, false
			continue
		}
		c := text[0]
		result.WriteByte(c)
		text, inWord = text[1:], c >= 'a' && c <= 'z' || c >= '0' && c <= '9' || c == '_' || c == '$' || c >= 0x80
	}
	return result.String()
}

func skipOpaque(text string, inWord bool) (rest string, ok bool) {
	switch {
	case text[0] == '\'', text[0] == '"':
		_, rest, ok = strings.Cut(text[1:], text[:1])
	case strings.HasPrefix(text, "--"):
		if end := strings.IndexAny(text, "\r\n"); end >= 0 {
			rest = text[end:]
		}
		ok = true
	case strings.HasPrefix(text, "/*"):
		return skipComment(text[2:]), true
	case !inWord && strings.HasPrefix(text, "e'"):
		quoted := escapeString.FindString(text)
		return text[len(quoted):], quoted != ""
	case !inWord && text[0] == '$':
		if tag := dollarQuote.FindString(text); tag != "" {
			_, rest, ok = strings.Cut(text[len(tag):], tag)
		}
	}
	return rest, ok
}

// skipComment returns what follows the comment that has begun. Comments nest.
func skipComment(text string) string {
	for depth := 1; depth > 0 && text != ""; {
		switch {
		case strings.HasPrefix(text, "/*"):
			depth, text = depth+1, text[2:]
		case strings.HasPrefix(text, "*/"):
			depth, text = depth-1, text[2:]
		default:
			text = text[1:]
		}
	}
	return text
}
