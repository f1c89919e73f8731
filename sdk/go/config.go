package unanimo

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"example.com/unanimo/internal/wire"
)

const (
	connectTimeout = 2 * time.Second
	// idleTimeout is below the 30 seconds after which a node closes a connection.
	idleTimeout        = 25 * time.Second
	maxIdleConnections = 256
)

// Config says how to reach a cluster. A field that is not set comes from its environment variable.
type Config struct {
	// Cluster is the cluster's name: UNANIMO_CLUSTER, or "dev".
	Cluster string
	// Coordinators has host:port of each node: UNANIMO_COORDINATORS, or "127.0.0.1:7101".
	Coordinators []string
	// Certificates is a folder with ca.crt, tls.crt and tls.key: UNANIMO_CERTIFICATES, or none for plain text.
	Certificates string
	// AllowPlainText permits plain text beyond loopback: UNANIMO_ALLOW_PLAIN_TEXT.
	AllowPlainText bool
}

// resolve fills in the environment and the defaults, and checks the result. No error repeats a malformed value, which
// may be a secret in the wrong place.
func (c Config) resolve() (Config, error) {
	c.Cluster = cmp.Or(c.Cluster, os.Getenv("UNANIMO_CLUSTER"), "dev")
	c.Certificates = cmp.Or(c.Certificates, os.Getenv("UNANIMO_CERTIFICATES"))
	addresses := cmp.Or(strings.Join(c.Coordinators, ","), os.Getenv("UNANIMO_COORDINATORS"), "127.0.0.1:7101")
	switch os.Getenv("UNANIMO_ALLOW_PLAIN_TEXT") {
	case "true":
		c.AllowPlainText = true
	case "", "false":
	default:
		return c, errors.New("unanimo: UNANIMO_ALLOW_PLAIN_TEXT is malformed: set it to true or false")
	}
	c.Coordinators = nil
	for address := range strings.SplitSeq(addresses, ",") {
		address = strings.TrimSpace(address)
		host, port, _ := net.SplitHostPort(address)
		if _, err := strconv.ParseUint(port, 10, 16); err != nil || host == "" || strings.ContainsAny(host, "/@?# ") {
			return c, fmt.Errorf("unanimo: the address of coordinator %d is malformed: use host:port", len(c.Coordinators)+1)
		}
		if c.Certificates == "" && !c.AllowPlainText && !isLoopback(host) {
			return c, fmt.Errorf("unanimo: plain text to %s is refused: set UNANIMO_CERTIFICATES to a client's folder, or UNANIMO_ALLOW_PLAIN_TEXT=true", address)
		}
		c.Coordinators = append(c.Coordinators, address)
	}
	return c, wire.CheckName("cluster", c.Cluster)
}

func isLoopback(host string) bool {
	address, err := netip.ParseAddr(host)
	return host == "localhost" || err == nil && address.IsLoopback()
}

// transport returns the connections to the nodes. They use no proxy, and each new one reads the certificates again.
func (c Config) transport() (*http.Transport, error) {
	dialer := &net.Dialer{Timeout: connectTimeout}
	transport := &http.Transport{DialContext: dialer.DialContext, IdleConnTimeout: idleTimeout, MaxIdleConnsPerHost: maxIdleConnections}
	if c.Certificates == "" {
		return transport, nil
	}
	if _, err := os.Stat(c.Certificates); err != nil {
		// The value may be the content of a key, which err repeats.
		return nil, fmt.Errorf("unanimo: UNANIMO_CERTIFICATES does not name a folder: give one that `unanimo cert client` has made: %w", errors.Unwrap(err))
	}
	first, err := c.loadTLS()
	if err != nil {
		return nil, fmt.Errorf("unanimo: the certificates are unusable: give a folder that `unanimo cert client` has made: %w", err)
	}
	var usable atomic.Pointer[tls.Config]
	usable.Store(first)
	transport.DialTLSContext = func(ctx context.Context, network, address string) (net.Conn, error) {
		// During a renewal the files may not match for a moment.
		if renewed, err := c.loadTLS(); err == nil {
			usable.Store(renewed)
		}
		return (&tls.Dialer{NetDialer: dialer, Config: usable.Load()}).DialContext(ctx, network, address)
	}
	return transport, nil
}

func (c Config) loadTLS() (*tls.Config, error) {
	own, err := tls.LoadX509KeyPair(filepath.Join(c.Certificates, "tls.crt"), filepath.Join(c.Certificates, "tls.key"))
	if err != nil {
		return nil, err
	}
	file := filepath.Join(c.Certificates, "ca.crt")
	authority, err := os.ReadFile(file)
	if err != nil {
		return nil, err
	}
	roots := x509.NewCertPool()
	if !roots.AppendCertsFromPEM(authority) {
		return nil, fmt.Errorf("%s has no certificate", file)
	}
	// The nodes of the cluster have this name at every address, and nobody else has it.
	return &tls.Config{Certificates: []tls.Certificate{own}, RootCAs: roots, ServerName: "node." + c.Cluster + ".unanimo"}, nil
}
