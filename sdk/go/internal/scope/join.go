package scope

import (
	"errors"
	"fmt"
	"slices"
)

// Fault is the kind of a database's error, as far as it matters to the transaction.
type Fault int

const (
	// Other is an error that the application may handle.
	Other Fault = iota
	// Busy is a lock timeout, a deadlock or a serialisation failure.
	Busy
	// ReadOnly is a write in a read-only SQL transaction.
	ReadOnly
	// Ending is a statement that would have ended the joined or read-only SQL transaction.
	Ending
	// NoRoutine is a call of a function or procedure that does not exist.
	NoRoutine
	// Unsupported is a feature that the server does not have.
	Unsupported
	// Application is an error about the application's own SQL or data, such as that of a constraint or a trigger.
	Application
)

// Database is a participant, as a service knows it.
type Database struct {
	Participant string
	Classify    func(error) Fault
}

// FailToBegin dooms the transaction, and returns err. The report leaves out its text, which names hosts and users.
func (d Database) FailToBegin(s *Scope, err error) error {
	s.Fail(d.Participant, "failed", fmt.Errorf("unanimo: %s could not begin an SQL transaction: see the service's log for the %T", d.Participant, err))
	return err
}

// RefuseWrite dooms the transaction because of a write that would have committed by itself.
func (d Database) RefuseWrite(s *Scope, reason error) error {
	return s.Fail(d.Participant, "failed", fmt.Errorf("unanimo: a write outside of the joined transaction was refused: run it in an open SQL transaction that was begun with the request's context: %w", reason))
}

// Observe looks at the result of a statement that ran under s, and returns the error for the application.
func (d Database) Observe(s *Scope, err error) error {
	switch d.Classify(err) {
	case ReadOnly, Ending:
		return d.RefuseWrite(s, err)
	default:
		return err
	}
}

// Join is a joined SQL transaction, from its begin to its prepare or rollback.
type Join struct {
	Database
	Scope *Scope
}

// Join runs begin, which joins an SQL transaction.
func (d Database) Join(s *Scope, begin func() error) (*Join, error) {
	j := &Join{d, s}
	if err := j.open(); err != nil {
		return nil, err
	}
	err := begin()
	if err == nil {
		return j, nil
	}
	if d.Classify(err) == NoRoutine {
		err = fmt.Errorf("no agent has ever served this database: start one with `unanimo agent`: %w", err)
	}
	return nil, j.fail("join", err)
}

func (j *Join) open() error {
	s := j.Scope
	s.mu.Lock()
	defer s.mu.Unlock()
	if err := s.admit(); err != nil {
		return err
	}
	s.open = append(s.open, j)
	s.participant = j.Participant
	return nil
}

// close needs the scope's lock.
func (j *Join) close() {
	j.Scope.open = slices.DeleteFunc(j.Scope.open, func(other *Join) bool { return other == j })
}

func (j *Join) fail(step string, err error) error {
	cause := "failed"
	if j.Classify(err) == Busy {
		cause = "busy"
	}
	return j.abandon(j.Participant, cause, fmt.Errorf("unanimo: %s could not %s: %w", j.Participant, step, err))
}

func (j *Join) abandon(participant, cause string, err error) error {
	j.Scope.mu.Lock()
	defer j.Scope.mu.Unlock()
	j.close()
	return j.Scope.fail(participant, cause, err)
}

// Observe looks at the result of a statement in the joined SQL transaction, and returns the error for the application.
func (j *Join) Observe(err error) error {
	if err == nil {
		return nil
	}
	switch j.Classify(err) {
	case Busy:
		return j.Scope.Fail(j.Participant, "busy", err)
	case Ending:
		// The server carries on, so it would prepare what the application believes to be rolled back.
		return j.Scope.Fail(j.Participant, "failed", fmt.Errorf("unanimo: the joined SQL transaction cannot run this statement: end it only with Commit or Rollback, and run no DDL in it: %w", err))
	default:
		return j.Database.Observe(j.Scope, err)
	}
}

// RolledBack records that the application has rolled back.
func (j *Join) RolledBack() {
	j.abandon("", "", fmt.Errorf("unanimo: the service has rolled back its SQL transaction at %s", j.Participant))
}

// Prepare runs prepare, and records the ticket that it returns. After an error the caller rolls back.
func (j *Join) Prepare(prepare func() (ticket string, err error)) error {
	if err := j.mayPrepare(); err != nil {
		return j.abandon("", "", err)
	}
	ticket, err := prepare()
	if err != nil {
		switch j.Classify(err) {
		case Unsupported:
			err = fmt.Errorf("use no NOTIFY, LISTEN, temporary table or holdable cursor in a joined transaction: %w", err)
		case Application:
			// Only the first failure is reported, and the text of err may quote rows.
			j.Scope.Fail(j.Participant, "failed", fmt.Errorf("unanimo: %s could not prepare: a deferred constraint or trigger has failed: see the service's log", j.Participant))
		}
		return j.fail("prepare", err)
	}
	s := j.Scope
	s.mu.Lock()
	defer s.mu.Unlock()
	j.close()
	switch {
	case s.ended:
		// No commit names this ticket, so an agent voids it.
		return errEnded
	case s.number == "":
		s.calls = append(s.calls, Call{Status: 200, Branch: s.Joined(s.numberOf(len(s.calls)), j.Participant, ticket)})
	default:
		s.tickets = append(s.tickets, s.Joined(s.number, j.Participant, ticket))
	}
	return nil
}

func (j *Join) mayPrepare() error {
	s := j.Scope
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.failure != nil {
		return errors.New("unanimo: the transaction can only abort: " + s.failure.Text)
	}
	return s.admit()
}
