exports.up = (queryInterface, Sequelize) => queryInterface.createTable('orders', { id: { type: Sequelize.INTEGER, primaryKey: true } })
