// About one second of JavaScript.
exports.spin = (seed) => {
  for (let i = 0; i < 3e7; i++) seed = (seed * 48271 + 1) % 2147483647;
  return seed;
};
if (require.main === module) console.log(exports.spin(Number(process.argv[2])));
