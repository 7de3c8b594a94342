import java.net.URI;
import java.net.URLDecoder;
import java.nio.charset.StandardCharsets;
import java.security.GeneralSecurityException;
import java.security.MessageDigest;
import java.time.LocalDateTime;
import java.time.ZoneOffset;
import java.time.format.DateTimeFormatter;
import java.util.*;
import java.util.stream.Collectors;
import javax.crypto.Mac;
import javax.crypto.spec.SecretKeySpec;
import javax.security.auth.callback.Callback;
import javax.security.auth.login.AppConfigurationEntry;
import org.apache.kafka.common.security.auth.AuthenticateCallbackHandler;
import org.apache.kafka.common.security.oauthbearer.*;

/**
 * Lets a test broker accept two kinds of tokens until their end.
 *
 * One is "test.END", with the end in milliseconds since 1970, and needs the SASL extension logicalCluster=test. The other is
 * a token for Amazon MSK that is signed with the secret key "test-secret".
 */
public class TokenCheck implements AuthenticateCallbackHandler {
    record Token(String value, Set<String> scope, long lifetimeMs, String principalName, Long startTimeMs) implements OAuthBearerToken {}

    public void configure(Map<String, ?> settings, String mechanism, List<AppConfigurationEntry> entries) {}

    public void close() {}

    public void handle(Callback[] callbacks) {
        for (Callback callback : callbacks) {
            if (callback instanceof OAuthBearerValidatorCallback login) {
                long end = end(login.tokenValue());
                if (end > System.currentTimeMillis()) login.token(new Token(login.tokenValue(), Set.of(), end, principal(login.tokenValue()), null));
                else login.error(end == 0 ? "invalid_token" : "expired_token", null, null);
            } else if (callback instanceof OAuthBearerExtensionsValidatorCallback more && more.token().value().startsWith("test.")) {
                if ("test".equals(more.inputExtensions().map().get("logicalCluster"))) more.valid("logicalCluster");
                else more.error("logicalCluster", "unknown cluster");
            }
        }
    }

    /** As on MSK, each session of a role is another principal. */
    static String principal(String token) {
        if (token.startsWith("test.")) return "tailpost";
        return new String(Base64.getUrlDecoder().decode(token), StandardCharsets.UTF_8).replaceAll(".*Credential=(\\w+).*", "$1");
    }

    /** The token's end, or 0 if it is invalid. */
    static long end(String token) {
        try {
            return token.startsWith("test.") ? Long.parseLong(token.substring(5)) : endOfSignedUrl(token);
        } catch (GeneralSecurityException | RuntimeException invalid) {
            return 0;
        }
    }

    static long endOfSignedUrl(String token) throws GeneralSecurityException {
        URI url = URI.create(new String(Base64.getUrlDecoder().decode(token), StandardCharsets.UTF_8));
        Map<String, String> query = new TreeMap<>();
        for (String pair : url.getRawQuery().split("&")) query.put(pair.split("=")[0], pair.split("=")[1]);
        query.remove("User-Agent");
        String signature = query.remove("X-Amz-Signature"), time = query.get("X-Amz-Date");
        String scope = time.substring(0, 8) + "/" + url.getHost().split("\\.")[1] + "/kafka-cluster/aws4_request";
        String sorted = query.entrySet().stream().map(Object::toString).collect(Collectors.joining("&"));
        String request = "GET\n/\n" + sorted + "\nhost:" + url.getHost() + "\n\nhost\n" + sha256("");
        byte[] key = "AWS4test-secret".getBytes(StandardCharsets.UTF_8);
        for (String part : scope.split("/")) key = hmac(key, part);
        byte[] expected = hmac(key, "AWS4-HMAC-SHA256\n" + time + "\n" + scope + "\n" + sha256(request));
        boolean connects = URLDecoder.decode(query.get("Action"), StandardCharsets.UTF_8).equals("kafka-cluster:Connect");
        if (!connects || !HexFormat.of().formatHex(expected).equals(signature)) return 0;
        long start = LocalDateTime.parse(time, DateTimeFormatter.ofPattern("yyyyMMdd'T'HHmmss'Z'")).toEpochSecond(ZoneOffset.UTC);
        return (start + Long.parseLong(query.get("X-Amz-Expires"))) * 1000;
    }

    static String sha256(String text) throws GeneralSecurityException {
        return HexFormat.of().formatHex(MessageDigest.getInstance("SHA-256").digest(text.getBytes(StandardCharsets.UTF_8)));
    }

    static byte[] hmac(byte[] key, String text) throws GeneralSecurityException {
        Mac mac = Mac.getInstance("HmacSHA256");
        mac.init(new SecretKeySpec(key, "HmacSHA256"));
        return mac.doFinal(text.getBytes(StandardCharsets.UTF_8));
    }
}
