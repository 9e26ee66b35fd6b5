import java.math.BigInteger;
import java.security.MessageDigest;

/** Computes one result over and over, with methods for which the JIT compiler chooses instructions by the processor. */
public class SameResult {
    public static void main(String[] arguments) throws Exception {
        BigInteger modulus = BigInteger.ONE.shiftLeft(1279).subtract(BigInteger.ONE);
        while (true) {
            byte[] power = BigInteger.valueOf(65537).pow(70).modPow(modulus.shiftRight(3), modulus).toByteArray();
            System.out.println(new BigInteger(1, MessageDigest.getInstance("SHA-256").digest(power)).toString(16));
            Thread.sleep(500);
        }
    }
}
