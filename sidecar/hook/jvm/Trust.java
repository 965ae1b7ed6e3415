package dhp.sidecar;

import java.io.FileInputStream;
import java.io.IOException;
import java.io.InputStream;
import java.net.Socket;
import java.security.GeneralSecurityException;
import java.security.InvalidAlgorithmParameterException;
import java.security.KeyStore;
import java.security.KeyStoreException;
import java.security.NoSuchAlgorithmException;
import java.security.Provider;
import java.security.Security;
import java.security.cert.CertificateException;
import java.security.cert.CertificateFactory;
import java.security.cert.X509Certificate;
import java.util.Arrays;
import java.util.Base64;
import java.util.TreeSet;
import javax.net.ssl.ManagerFactoryParameters;
import javax.net.ssl.SSLEngine;
import javax.net.ssl.TrustManager;
import javax.net.ssl.TrustManagerFactory;
import javax.net.ssl.TrustManagerFactorySpi;
import javax.net.ssl.X509ExtendedTrustManager;
import javax.net.ssl.X509TrustManager;

/**
 * Wraps the JVM's trust managers. One accepts the proxy's certificate only after the sidecar has agreed to verify
 * that connection's real server with this manager's CAs. Any other certificate is the wrapped manager's business.
 */
final class Trust extends Provider {
    private static final long serialVersionUID = 1;
    private static final String TYPE = "TrustManagerFactory";

    private final transient Recording sidecar;
    private final String caFile;
    private transient X509ExtendedTrustManager ofProxy;

    @SuppressWarnings("deprecation") // Java 8 has no other constructor
    Trust(Recording sidecar, String caFile) {
        super("DhpSidecar", 1.0, "trusts the recording proxy of dhp-sidecar");
        this.sidecar = sidecar;
        this.caFile = caFile;
    }

    void install() {
        offer("PKIX", "SunPKIX", "X509", "X.509");
        offer("SunX509");
        Security.insertProviderAt(this, 1);
    }

    private void offer(String algorithm, String... aliases) {
        putService(new Service(this, TYPE, algorithm, Factory.class.getName(), Arrays.asList(aliases), null) {
            @Override
            public Object newInstance(Object parameter) throws NoSuchAlgorithmException {
                return new Factory(usersFactory(algorithm));
            }
        });
    }

    private TrustManagerFactory usersFactory(String algorithm) throws NoSuchAlgorithmException {
        for (Provider each : Security.getProviders()) {
            if (each != this && each.getService(TYPE, algorithm) != null) {
                return TrustManagerFactory.getInstance(algorithm, each);
            }
        }
        throw new NoSuchAlgorithmException(algorithm + " " + TYPE + " not available");
    }

    /** Returns the CAs of the default trust store in PEM. Throws if the sidecar cannot verify in the JVM's place. */
    String defaultCas() throws GeneralSecurityException {
        TrustManagerFactory factory = TrustManagerFactory.getInstance(TrustManagerFactory.getDefaultAlgorithm());
        if (factory.getProvider() != this || Boolean.getBoolean("com.sun.net.ssl.checkRevocation")) {
            throw new GeneralSecurityException("the JVM has rules of its own");
        }
        factory.init((KeyStore) null);
        return pem((X509TrustManager) factory.getTrustManagers()[0]);
    }

    private static String pem(X509TrustManager manager) throws CertificateException {
        TreeSet<String> sorted = new TreeSet<>(); // the sidecar caches by the text
        for (X509Certificate each : manager.getAcceptedIssuers()) {
            String text = Base64.getMimeEncoder().encodeToString(each.getEncoded());
            sorted.add("-----BEGIN CERTIFICATE-----\n" + text + "\n-----END CERTIFICATE-----\n");
        }
        return String.join("", sorted);
    }

    /** Returns a manager that trusts the proxy's CA alone. */
    private synchronized X509ExtendedTrustManager ofProxy() throws GeneralSecurityException, IOException {
        if (ofProxy == null) {
            KeyStore store = KeyStore.getInstance("JKS");
            store.load(null, null);
            try (InputStream file = new FileInputStream(caFile)) {
                store.setCertificateEntry("ca", CertificateFactory.getInstance("X.509").generateCertificate(file));
            }
            TrustManagerFactory factory = usersFactory("PKIX");
            factory.init(store);
            ofProxy = (X509ExtendedTrustManager) factory.getTrustManagers()[0];
        }
        return ofProxy;
    }

    private final class Factory extends TrustManagerFactorySpi {
        private final TrustManagerFactory users;
        private boolean hasOwnRules;

        Factory(TrustManagerFactory users) {
            this.users = users;
        }

        @Override
        protected void engineInit(KeyStore store) throws KeyStoreException {
            users.init(store);
            hasOwnRules = false;
        }

        /** Such parameters may ask for more than a CA, as for a check of revocation, which the sidecar does not make. */
        @Override
        protected void engineInit(ManagerFactoryParameters parameters) throws InvalidAlgorithmParameterException {
            users.init(parameters);
            hasOwnRules = true;
        }

        @Override
        protected TrustManager[] engineGetTrustManagers() {
            TrustManager[] managers = users.getTrustManagers().clone();
            for (int at = 0; at < managers.length; at++) {
                if (!hasOwnRules && managers[at] instanceof X509ExtendedTrustManager) {
                    managers[at] = new Manager((X509ExtendedTrustManager) managers[at]);
                }
            }
            return managers;
        }
    }

    private interface Check {
        void by(X509ExtendedTrustManager manager) throws CertificateException;
    }

    private final class Manager extends X509ExtendedTrustManager {
        private static final String TICKET = "CN=dhp-sidecar connection ";

        private final X509ExtendedTrustManager users;

        Manager(X509ExtendedTrustManager users) {
            this.users = users;
        }

        private void checkServer(X509Certificate[] chain, Check check) throws CertificateException {
            String subject = chain == null || chain.length == 0 ? "" : chain[0].getSubjectX500Principal().getName();
            if (!subject.startsWith(TICKET)) {
                check.by(users);
                return;
            }
            try {
                check.by(ofProxy());
                String ticket = Recording.encoded(subject.substring(TICKET.length()));
                if (sidecar.post("/.dhp/jvm/trust?ticket=" + ticket, pem(users)) != 200) {
                    throw new IOException("it does not know the connection");
                }
            } catch (GeneralSecurityException | IOException error) {
                throw new CertificateException("dhp-sidecar cannot verify the server for this client", error);
            }
        }

        @Override
        public void checkServerTrusted(X509Certificate[] chain, String type) throws CertificateException {
            checkServer(chain, manager -> manager.checkServerTrusted(chain, type));
        }

        @Override
        public void checkServerTrusted(X509Certificate[] chain, String type, Socket on) throws CertificateException {
            checkServer(chain, manager -> manager.checkServerTrusted(chain, type, on));
        }

        @Override
        public void checkServerTrusted(X509Certificate[] chain, String type, SSLEngine on) throws CertificateException {
            checkServer(chain, manager -> manager.checkServerTrusted(chain, type, on));
        }

        @Override
        public void checkClientTrusted(X509Certificate[] chain, String type) throws CertificateException {
            users.checkClientTrusted(chain, type);
        }

        @Override
        public void checkClientTrusted(X509Certificate[] chain, String type, Socket on) throws CertificateException {
            users.checkClientTrusted(chain, type, on);
        }

        @Override
        public void checkClientTrusted(X509Certificate[] chain, String type, SSLEngine on) throws CertificateException {
            users.checkClientTrusted(chain, type, on);
        }

        @Override
        public X509Certificate[] getAcceptedIssuers() {
            return users.getAcceptedIssuers();
        }
    }
}
