require "rails"
require "active_record/railtie"
require "action_controller/railtie"

class Shop < Rails::Application
  config.load_defaults Rails::VERSION::STRING.to_f
  config.root = Dir.pwd
  config.eager_load = false
  config.cache_classes = true
  config.hosts.clear
  config.logger = Logger.new($stdout)
  config.secret_key_base = "0" * 64
end
Shop.initialize!

Shop.routes.draw do
  post "pay", to: ->(env) {
    params = Rack::Request.new(env).params
    insert = ["INSERT INTO payments SELECT ? FROM pg_sleep(?)", params["item"], params["seconds"]]
    ActiveRecord::Base.connection.execute(ActiveRecord::Base.sanitize_sql(insert))
    [201, {}, ["paid"]]
  }

  # RECIPE
end

run Shop
