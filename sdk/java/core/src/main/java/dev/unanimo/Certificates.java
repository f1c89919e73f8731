package dev.unanimo;

import java.io.ByteArrayInputStream;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.security.GeneralSecurityException;
import java.security.KeyFactory;
import java.security.KeyStore;
import java.security.KeyStoreException;
import java.security.cert.Certificate;
import java.security.cert.CertificateFactory;
import java.security.spec.PKCS8EncodedKeySpec;
import java.util.Base64;
import java.util.List;
import java.util.regex.Pattern;
import java.util.stream.Stream;
import javax.net.ssl.KeyManagerFactory;
import javax.net.ssl.SSLContext;
import javax.net.ssl.TrustManagerFactory;

/** The folder of a client's certificate. */
record Certificates(Path folder) {
    private static final Pattern KEY = Pattern.compile("-----BEGIN PRIVATE KEY-----([^-]+)-----END PRIVATE KEY-----");

    /** Changes whenever a file is replaced. */
    List<Long> version() {
        return Stream.of("ca.crt", "tls.crt", "tls.key").map(name -> folder.resolve(name).toFile().lastModified()).toList();
    }

    SSLContext load() {
        // The value may be the content of a key, which the error of a read would repeat.
        if (!Files.isDirectory(folder)) {
            throw new UnanimoException("UNANIMO_CERTIFICATES does not name a folder: make one with `unanimo cert client NAME`");
        }
        try {
            var authorities = emptyStore();
            for (var authority : read("ca.crt")) {
                authorities.setCertificateEntry("authority-" + authorities.size(), authority);
            }
            var trust = TrustManagerFactory.getInstance("PKIX");
            trust.init(authorities);

            var chain = read("tls.crt");
            var pem = KEY.matcher(Files.readString(folder.resolve("tls.key")));
            if (!pem.find()) {
                throw new KeyStoreException("tls.key is not PKCS #8: convert it with `openssl pkcs8 -topk8 -nocrypt`");
            }
            var key = KeyFactory.getInstance(chain[0].getPublicKey().getAlgorithm())
                    .generatePrivate(new PKCS8EncodedKeySpec(Base64.getMimeDecoder().decode(pem.group(1))));
            var identity = emptyStore();
            identity.setKeyEntry("client", key, new char[0], chain);
            var keys = KeyManagerFactory.getInstance(KeyManagerFactory.getDefaultAlgorithm());
            keys.init(identity, new char[0]);

            var tls = SSLContext.getInstance("TLS");
            tls.init(keys.getKeyManagers(), trust.getTrustManagers(), null);
            return tls;
        } catch (IOException | GeneralSecurityException | IllegalArgumentException e) {
            throw new UnanimoException("the certificates in " + folder + " are unusable (" + e
                    + "): make them with `unanimo cert client NAME`", e);
        }
    }

    private Certificate[] read(String name) throws IOException, GeneralSecurityException {
        var bytes = new ByteArrayInputStream(Files.readAllBytes(folder.resolve(name)));
        var certificates = CertificateFactory.getInstance("X.509").generateCertificates(bytes);
        if (certificates.isEmpty()) {
            throw new KeyStoreException(name + " has no certificate");
        }
        return certificates.toArray(Certificate[]::new);
    }

    private static KeyStore emptyStore() throws IOException, GeneralSecurityException {
        var store = KeyStore.getInstance("PKCS12");
        store.load(null, null);
        return store;
    }
}
