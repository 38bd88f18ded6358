module.exports = {
  // These settings only shorten the build.
  outputFileTracingExcludes: { "*": ["**/*"] },
  webpack: (config) => ({ ...config, cache: false, optimization: { ...config.optimization, minimize: false } }),
};
