package unanimo

import (
	"encoding/json"
	"fmt"
)

// Committed is a transaction that has committed.
type Committed struct {
	Transaction string `json:"transaction"`
	// Result is the value of [Tx.SetResult], in the attempt that has committed.
	Result json.RawMessage `json:"result"`
	// Results has the results of one-shot operations by participant, and RawResults those that are not JSON.
	Results    map[string]json.RawMessage `json:"results"`
	RawResults map[string][]byte          `json:"results_base64"`
	// Unapplied names the participants at which a read may still miss the commit.
	Unapplied []string `json:"-"`
}

func (c *Committed) String() string { return "committed transaction=" + c.Transaction }

// AbortedError reports a transaction that has aborted, and so has changed nothing.
type AbortedError struct {
	Transaction string `json:"transaction"`
	// Cause is "refused", "busy", "failed", "not_understood", "deadline", "work_lost", "ended", "other_request" or
	// "requested". Later versions may add causes.
	Cause string `json:"cause"`
	// MayPass says whether it is worth trying again at once.
	MayPass bool `json:"may_pass"`
	// Final says whether this is the key's answer for good.
	Final       bool   `json:"final"`
	Participant string `json:"participant"`
	Message     string `json:"message"`
	// Refusal is the value of a typed refusal, and RawRefusal one that is not JSON.
	Refusal    json.RawMessage `json:"refusal"`
	RawRefusal []byte          `json:"refusal_base64"`
	// Err is the error that the transaction's function has returned, if any.
	Err error `json:"-"`
}

func (e *AbortedError) Error() string {
	text := fmt.Sprintf("unanimo: aborted transaction=%s cause=%s", e.Transaction, e.Cause)
	if e.Participant != "" {
		text += " participant=" + e.Participant
	}
	if e.Message != "" {
		text += ": " + e.Message
	}
	if e.Err != nil {
		text += ": " + e.Err.Error()
	}
	return text
}

func (e *AbortedError) Unwrap() error { return e.Err }

// UnknownError reports a transaction that may have committed, or may still commit. It has a key, an id, or both.
type UnknownError struct {
	Key         string
	Transaction string
	Err         error
}

func (e *UnknownError) Error() string {
	if e.Key != "" {
		return fmt.Sprintf("unanimo: outcome unknown key=%q: repeat the call with this key, or use Lookup: %v", e.Key, e.Err)
	}
	return fmt.Sprintf("unanimo: outcome unknown transaction=%s: use LookupID: %v", e.Transaction, e.Err)
}

func (e *UnknownError) Unwrap() error { return e.Err }

// ProblemError is a node's answer to a request that it did not carry out. It is no outcome.
type ProblemError struct {
	Status int `json:"status"`
	// Reason is for programs, such as "UNKNOWN_PARTICIPANT".
	Reason string `json:"reason"`
	// Detail names the cause and the remedy.
	Detail string `json:"detail"`
}

func (e *ProblemError) Error() string {
	return fmt.Sprintf("unanimo: request refused status=%d reason=%s: %s", e.Status, e.Reason, e.Detail)
}

// RefusalError is what [Refuse] returns.
type RefusalError struct {
	Value json.RawMessage
}

func (e *RefusalError) Error() string { return "unanimo: refused: " + string(e.Value) }
