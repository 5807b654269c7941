import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.security.KeyPair;
import java.security.KeyPairGenerator;
import java.security.Signature;
import java.security.interfaces.RSAPublicKey;
import java.util.Arrays;
import java.util.Base64;
import java.util.List;
import java.util.Map;
import java.util.concurrent.ExecutionException;
import org.apache.kafka.clients.admin.*;
import org.apache.kafka.common.errors.*;
import org.apache.kafka.common.security.auth.KafkaPrincipal;
import org.apache.kafka.common.security.token.delegation.DelegationToken;

/**
 * Logins by tokens. {@code provider DIRECTORY} writes a key set and tokens signed by it; {@code tokens HOST:PORT PROPERTIES DIRECTORY}
 * shows those, and makes, uses and ends delegation tokens. The users alice, bob and eve have their names for passwords; alice alone sees
 * the topic "hers".
 */
final class Tokens {
    private Tokens() {
    }

    static void provider(String directory, String[] arguments) throws Exception {
        KeyPairGenerator generator = KeyPairGenerator.getInstance("RSA");
        generator.initialize(2048);
        KeyPair pair = generator.generateKeyPair();
        byte[] modulus = ((RSAPublicKey) pair.getPublic()).getModulus().toByteArray();
        Files.writeString(Path.of(directory, "keys.json"), """
                {"keys":[{"kty":"RSA","kid":"one","alg":"RS256","e":"AQAB","n":"%s"}]}"""
                .formatted(base64(Arrays.copyOfRange(modulus, 1, modulus.length))));
        long now = System.currentTimeMillis() / 1000;
        for (String issuer : List.of("ours", "theirs")) {
            String claims = """
                    {"sub":"alice","iss":"%s","aud":"kafka","iat":%d,"exp":%d}""".formatted(issuer, now, now + 3600);
            String signed = base64(RoundTrip.bytes("{\"alg\":\"RS256\",\"kid\":\"one\"}")) + "." + base64(RoundTrip.bytes(claims));
            Signature signature = Signature.getInstance("SHA256withRSA");
            signature.initSign(pair.getPrivate());
            signature.update(signed.getBytes(StandardCharsets.US_ASCII));
            Files.writeString(Path.of(directory, issuer), signed + "." + base64(signature.sign()));
        }
    }

    private static String base64(byte[] bytes) {
        return Base64.getUrlEncoder().withoutPadding().encodeToString(bytes);
    }

    static void run(String bootstrap, String[] arguments) throws Exception {
        signed(bootstrap, arguments[3]);
        delegated(bootstrap);
        Tools tools = new Tools(bootstrap, "--command-config", arguments[2]);
        Tools.contains(tools.ok("DelegationTokenCommand", "--create", "--max-life-time-period", "-1", "--owner-principal", "User:bob"),
                "User:bob");
        Checks.eventually("it is listed", () -> tools.ok("DelegationTokenCommand", "--describe", "--owner-principal", "User:bob")
                .contains("tokens : 1"));
        Checks.step("kafka-delegation-tokens");
    }

    private static void signed(String bootstrap, String directory) throws Exception {
        String module = "org.apache.kafka.common.security.oauthbearer.OAuthBearerLogin";
        for (String issuer : List.of("ours", "theirs")) {
            String url = "file:" + Path.of(directory, issuer);
            System.setProperty("org.apache.kafka.sasl.oauthbearer.allowed.urls", url);
            Checks.equal(isAlice(Checks.configs(bootstrap, "sasl.mechanism", "OAUTHBEARER", "sasl.jaas.config", module + "Module required;",
                    "sasl.login.callback.handler.class", module + "CallbackHandler", "sasl.oauthbearer.token.endpoint.url", url)),
                    issuer.equals("ours"), "a token of " + issuer);
        }
        Checks.step("OAUTHBEARER");
    }

    private static void delegated(String bootstrap) throws Exception {
        try (Admin alice = user(bootstrap, "alice"); Admin bob = user(bootstrap, "bob"); Admin eve = user(bootstrap, "eve")) {
            DelegationToken token = alice.createDelegationToken(new CreateDelegationTokenOptions().maxLifetimeMs(3_600_000)
                    .renewers(List.of(new KafkaPrincipal("User", "bob")))).delegationToken().get();
            System.out.println("secret " + token.hmacAsBase64String());
            for (String mechanism : List.of("SCRAM-SHA-256", "SCRAM-SHA-512")) {
                Checks.eventually("its bearer is alice", () -> isAlice(bearer(bootstrap, mechanism, token)));
            }
            Checks.eventually("its renewer sees it", () -> bob.describeDelegationToken().delegationTokens().get().contains(token));
            Checks.equal(eve.describeDelegationToken().delegationTokens().get(), List.of(), "what others see");
            Checks.refused(DelegationTokenOwnerMismatchException.class, () -> eve.renewDelegationToken(token.hmac()).expiryTimestamp().get());
            Checks.refused(DelegationTokenAuthorizationException.class, () -> eve.createDelegationToken(
                    new CreateDelegationTokenOptions().owner(token.tokenInfo().owner())).delegationToken().get());
            Checks.equal(bob.renewDelegationToken(token.hmac()).expiryTimestamp().get(), token.tokenInfo().maxTimestamp(), "its latest end");
            try (Admin worker = Admin.create(bearer(bootstrap, "SCRAM-SHA-512", token))) {
                Checks.refused(UnsupportedByAuthenticationException.class, () -> worker.createDelegationToken().delegationToken().get());
                bob.expireDelegationToken(token.hmac()).expiryTimestamp().get();
                Checks.eventually("its connections end with it", () -> !isAlice(worker));
            }
            Checks.refused(DelegationTokenNotFoundException.class, () -> bob.renewDelegationToken(token.hmac()).expiryTimestamp().get());

            DelegationToken kept = alice.createDelegationToken().delegationToken().get();
            System.out.println("sasl.jaas.config=" + bearer(bootstrap, "SCRAM-SHA-512", kept).get("sasl.jaas.config"));

            DelegationToken brief = alice.createDelegationToken(new CreateDelegationTokenOptions().maxLifetimeMs(1)).delegationToken().get();
            Checks.check(!isAlice(bearer(bootstrap, "SCRAM-SHA-512", brief)), "a token that has ended lets nobody in");
            Checks.refused(DelegationTokenExpiredException.class, () -> alice.renewDelegationToken(brief.hmac()).expiryTimestamp().get());
        }
        Checks.step("delegation tokens");
    }

    private static Admin user(String bootstrap, String name) {
        return Admin.create(scram(bootstrap, "SCRAM-SHA-512", name, name, false));
    }

    private static Map<String, Object> bearer(String bootstrap, String mechanism, DelegationToken token) {
        return scram(bootstrap, mechanism, token.tokenInfo().tokenId(), token.hmacAsBase64String(), true);
    }

    private static Map<String, Object> scram(String bootstrap, String mechanism, String name, String password, boolean isToken) {
        return Checks.configs(bootstrap, "sasl.mechanism", mechanism, "sasl.jaas.config",
                "org.apache.kafka.common.security.scram.ScramLoginModule required username=\"%s\" password=\"%s\" tokenauth=\"%s\";"
                        .formatted(name, password, isToken));
    }

    private static boolean isAlice(Map<String, Object> configs) throws Exception {
        try (Admin admin = Admin.create(configs)) {
            return isAlice(admin);
        }
    }

    private static boolean isAlice(Admin admin) throws Exception {
        try {
            return admin.listTopics().names().get().contains("hers");
        } catch (ExecutionException error) {
            Checks.check(error.getCause() instanceof SaslAuthenticationException, "a refused login expected, not " + error.getCause());
            return false;
        }
    }
}
